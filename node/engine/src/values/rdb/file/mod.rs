//! RDB files: what stands around their keys and values.
//!
//! ```text
//! "REDIS", version as four digits | parts | 255, CRC-64 u64 of all before it (0: none was taken)
//! part: 250 name, value: about whoever wrote it; `lua`, the code of a script that replicas are to know
//!                                                     | 251 keys, keys with a deadline: how many come
//!       254 database                                  | 244 slot, keys, keys with a deadline
//!       245 code of a library of functions            | 247 data of a module
//!       242 a template of hashes                      | 243 data of modules about the key that comes next
//!       253 deadline i32, in seconds | 252 deadline u64, in milliseconds | 248 seconds idle | 249 uses u8,
//!           these of the key that comes next
//!       kind u8 | key | value
//! ```
//!
//! [`FileReader`] hands on each value as it stands there, for RESTORE to read; [`FileWriter`] makes files
//! that Redis since 7.0 loads. Neither knows where the bytes come from and go.

use cairn_protocol::number::parse_u64;

use super::modules::{self, Data, Module};
use super::skip::{skip_module, skip_value};
use super::strings::{byte, bytes};
use super::templates::{self, Templates};
use super::{Crc64, Refused, Source, array, newer, payload, read_length, read_string, write};

#[cfg(test)]
mod tests;

const MAGIC: &[u8; 5] = b"REDIS";
/// The front of files of Valkey since 9.0, in the place of "REDIS" and a version.
const VALKEY: &[u8; 9] = b"VALKEY080";
/// The field that has the name of the next database. Redis passes over fields that it does not know.
const DATABASE_NAME: &[u8] = b"cairn-db-name";
/// The field that has Cairn's own number of the next database, where the file has another one for Redis.
const DATABASE_NUMBER: &[u8] = b"cairn-db-number";
/// The field that has a library of the tenant that was named last. Redis has one namespace for all libraries.
const TENANT_LIBRARY: &[u8] = b"cairn-library";
/// From this version on there is a checksum.
const SUMMED_SINCE: u32 = 5;

/// No kind of a value is as high.
const FIRST_OPCODE: u8 = 240;
const TEMPLATE: u8 = 242;
const SLOT: u8 = 244;
/// What stands before the code of a library.
pub const LIBRARY: u8 = 245;
const EARLY_LIBRARY: u8 = 246;
const MODULE_DATA: u8 = 247;
const IDLE: u8 = 248;
const USES: u8 = 249;
const ABOUT: u8 = 250;
const SIZES: u8 = 251;
const DEADLINE_MS: u8 = 252;
const DEADLINE_SECONDS: u8 = 253;
const DATABASE: u8 = 254;
const END: u8 = 255;

/// The name under which a script stands among what is said of the writer.
const SCRIPT: &[u8; 3] = b"lua";

/// A value that is passed on while it is longer than this would need more than any request may have.
const VALUE_BYTES_MAX: usize = 512 << 20;

/// What is kept for the next string to be unpacked in.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

/// What stands in a file for somebody to keep.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    /// The name of the next database's family. Its number holds only where the file was written.
    DatabaseName(Vec<u8>),
    /// A key and its value.
    Key(FileKey),
    /// The code of a library of functions.
    Library(Vec<u8>),
    /// The code of a script, which servers before Redis 7 have their replicas know.
    Script(Vec<u8>),
    /// Data that a module keeps beside all keys, which are passed over: its name.
    ModuleData(String),
    /// RediSearch's definitions of indexes, which are passed over: their names.
    Indexes(Vec<Vec<u8>>),
    /// So many keys come in this database.
    Sizes {
        /// All of them.
        keys: u64,
    },
}

/// A key as it stands in a file.
#[derive(Debug, PartialEq, Eq)]
pub struct FileKey {
    /// Its database.
    pub db: u64,
    /// Its name.
    pub name: Vec<u8>,
    /// When it expires, in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
    /// What it holds.
    pub value: FileValue,
}

/// A value as it stands in a file.
#[derive(Debug, PartialEq, Eq)]
pub enum FileValue {
    /// A string, unpacked.
    String(Vec<u8>),
    /// Anything else, for RESTORE.
    Payload(Vec<u8>),
    /// Of a module's type; which module. It was passed over.
    Module(String),
    /// An array of Redis 8.8. It was passed over.
    Array,
    /// It was passed over, for no request could hold it: how many bytes it has.
    TooLong(u64),
}

/// Why a file cannot be read on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileError {
    /// What is wrong.
    pub what: String,
    /// The byte at which that begins.
    pub at: u64,
    /// Whether the source has ended there.
    pub is_cut: bool,
}

impl std::fmt::Display for FileError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, at byte {}", self.what, self.at)
    }
}

/// A source that counts and sums what is taken of it, and keeps what somebody else is to read.
struct Tap<S> {
    source: S,
    at: u64,
    sum: Crc64,
    is_summed: bool,
    has_ended: bool,
    /// What is kept, and how much there was.
    kept: Option<(Vec<u8>, u64)>,
}

impl<S: Source> Source for Tap<S> {
    fn take(&mut self, len: u64) -> Option<&[u8]> {
        let Some(bytes) = self.source.take(len) else {
            self.has_ended = true;
            return None;
        };
        self.at += len;
        if self.is_summed {
            self.sum.add(bytes);
        }
        if let Some((kept, seen)) = &mut self.kept {
            *seen += len;
            if *seen <= VALUE_BYTES_MAX as u64 {
                kept.extend_from_slice(bytes);
            }
        }
        Some(bytes)
    }
}

/// Reads a file, in order, once.
pub struct FileReader<S> {
    source: Tap<S>,
    version: u32,
    /// Its kinds are Valkey's.
    is_valkey: bool,
    db: u64,
    is_over: bool,
    templates: Templates,
    /// For strings that are packed.
    scratch: Vec<u8>,
}

impl<S: Source> FileReader<S> {
    /// Reads what a file begins with.
    ///
    /// # Errors
    /// [`FileError`]: it is no such file, or of a version that is not known.
    pub fn open(source: S) -> Result<FileReader<S>, FileError> {
        let (sum, kept) = (Crc64::default(), None);
        let mut source = Tap { source, at: 0, sum, is_summed: true, has_ended: false, kept };
        let head = source.take(9).map(<[u8]>::to_vec);
        let refused = |what: String, is_cut| Err(FileError { what, at: 0, is_cut });
        let Some(head) = head else {
            return refused("it is shorter than any RDB file".to_owned(), true);
        };
        let is_valkey = head == VALKEY;
        let newest = u32::from(newer::REDIS_MAX);
        let digits = std::str::from_utf8(&head[MAGIC.len()..]).ok();
        let version =
            if is_valkey { Some(newest) } else { digits.and_then(|text| text.parse().ok()) };
        match version {
            Some(version)
                if (is_valkey || head.starts_with(MAGIC)) && (1..=newest).contains(&version) =>
            {
                let (templates, scratch) = (Templates::default(), Vec::new());
                Ok(FileReader {
                    source,
                    version,
                    is_valkey,
                    db: 0,
                    is_over: false,
                    templates,
                    scratch,
                })
            }
            Some(version) if head.starts_with(MAGIC) => refused(
                format!(
                    "it is of RDB version {version}, and this build reads up to {newest}: write it with \
                     an older Redis, or use a newer build"
                ),
                false,
            ),
            _ if head.starts_with(b"VALKEY") => refused(
                format!(
                    "it is of a version of Valkey's own, {}, and this build reads {}: use a newer build",
                    head.escape_ascii(),
                    VALKEY.escape_ascii()
                ),
                false,
            ),
            _ => refused("it is no RDB file: it does not begin with REDIS".to_owned(), false),
        }
    }

    /// Bytes read so far.
    pub fn at(&self) -> u64 {
        self.source.at
    }

    /// The source, for what follows the file.
    pub fn into_source(self) -> S {
        self.source.source
    }

    /// The source.
    pub fn source(&self) -> &S {
        &self.source.source
    }

    /// What comes next; `None` at the end, when all of it was read and the checksum fits.
    ///
    /// # Errors
    /// [`FileError`]: it is damaged, or ends before its end.
    pub fn next_item(&mut self) -> Result<Option<Item>, FileError> {
        if self.is_over {
            return Ok(None);
        }
        let start = self.source.at;
        let mut scratch = std::mem::take(&mut self.scratch);
        let read = self.read_item(&mut scratch);
        if scratch.capacity() <= SCRATCH_BYTES_MAX {
            self.scratch = scratch;
        }
        read.map_err(|wrong| {
            let has_ended = self.source.has_ended;
            let what = match wrong {
                _ if has_ended => "it ends before its end mark: it was cut short".to_owned(),
                Wrong::Said(what) => what,
                Wrong::Malformed => "what stands there makes no sense: it is damaged".to_owned(),
            };
            FileError {
                what,
                at: if has_ended { self.source.at } else { start },
                is_cut: has_ended,
            }
        })
    }

    fn read_item(&mut self, scratch: &mut Vec<u8>) -> Result<Option<Item>, Wrong> {
        let (mut deadline_ms, mut own_db, source) = (None, None, &mut self.source);
        loop {
            match byte(source)? {
                END => return self.read_end().map(|()| None),
                DATABASE => self.db = own_db.take().unwrap_or(read_length(source)?),
                SIZES => {
                    let keys = read_length(source)?;
                    read_length(source)?;
                    return Ok(Some(Item::Sizes { keys }));
                }
                ABOUT => {
                    let field = read_string(source, scratch)?;
                    let (is_script, is_name) = (*field == *SCRIPT, *field == *DATABASE_NAME);
                    let (is_number, is_library) =
                        (*field == *DATABASE_NUMBER, *field == *TENANT_LIBRARY);
                    let value = read_string(source, scratch)?;
                    if is_number {
                        own_db = Some(parse_u64(value).ok_or(Wrong::Malformed)?);
                    }
                    if is_library {
                        return Ok(Some(Item::Library(value.to_vec())));
                    }
                    if is_name {
                        return Ok(Some(Item::DatabaseName(value.to_vec())));
                    }
                    if is_script {
                        return Ok(Some(Item::Script(value.to_vec())));
                    }
                }
                TEMPLATE if !self.is_valkey => self.templates.add(source)?,
                modules::KEY_DATA if !self.is_valkey => modules::skip_key_data(source)?,
                opcode @ FIRST_OPCODE..SLOT => {
                    return Err(Wrong::Said(format!(
                        "something that only newer servers write, of kind {opcode}"
                    )));
                }
                SLOT => (0..3).try_for_each(|_| read_length(source).map(drop))?,
                LIBRARY => {
                    let code = read_string(source, scratch)?.to_vec();
                    return Ok(Some(Item::Library(code)));
                }
                EARLY_LIBRARY => {
                    let what = "a library of functions as only a candidate of Redis 7.0 wrote it";
                    return Err(Wrong::Said(what.to_owned()));
                }
                MODULE_DATA => {
                    let module = Module::read(source)?;
                    // When it is to be loaded, and of what sort that is.
                    read_length(source)?;
                    read_length(source)?;
                    match module.read_data(source)? {
                        Data::Nothing => {}
                        Data::Indexes(names) => return Ok(Some(Item::Indexes(names))),
                        Data::Other => return Ok(Some(Item::ModuleData(module.name))),
                    }
                }
                // What is known of a key's use does not travel.
                IDLE => drop(read_length(source)?),
                USES => drop(byte(source)?),
                DEADLINE_MS => {
                    let ms = i64::from_le_bytes(array(&mut bytes(source, 8)?)?);
                    deadline_ms = Some(u64::try_from(ms).unwrap_or(0));
                }
                DEADLINE_SECONDS => {
                    let seconds = i32::from_le_bytes(array(&mut bytes(source, 4)?)?);
                    deadline_ms = Some(u64::try_from(seconds).unwrap_or(0) * 1000);
                }
                kind => {
                    let name = read_string(source, scratch)?.to_vec();
                    let value = match templates::is_kind(kind) && !self.is_valkey {
                        true => sealed(self.templates.read_hash(kind, source)?),
                        false => read_file_value((kind, self.is_valkey), source, &name, scratch)?,
                    };
                    return Ok(Some(Item::Key(FileKey { db: self.db, name, deadline_ms, value })));
                }
            }
        }
    }

    fn read_end(&mut self) -> Result<(), Wrong> {
        let sum = self.source.sum.value();
        if self.version >= SUMMED_SINCE {
            let told = u64::from_le_bytes(array(&mut bytes(&mut self.source, 8)?)?);
            if told != 0 && told != sum {
                let what = "its checksum does not fit: something before it is damaged";
                return Err(Wrong::Said(what.to_owned()));
            }
        }
        self.is_over = true;
        Ok(())
    }
}

/// Why reading has ended.
enum Wrong {
    /// What stands there is not what should.
    Malformed,
    Said(String),
}

impl From<Refused> for Wrong {
    fn from(_: Refused) -> Wrong {
        Wrong::Malformed
    }
}

/// A value's kind and bytes as a payload, unless no request could hold that.
fn sealed(content: Vec<u8>) -> FileValue {
    match content.len() + payload::FOOTER_BYTES {
        len if len > VALUE_BYTES_MAX => FileValue::TooLong(len as u64),
        _ => FileValue::Payload(payload::seal(content, payload::VERSION)),
    }
}

fn read_file_value<S: Source>(
    (kind, is_valkey): (u8, bool),
    source: &mut Tap<S>,
    name: &[u8],
    scratch: &mut Vec<u8>,
) -> Result<FileValue, Wrong> {
    match kind {
        write::STRING => Ok(FileValue::String(read_string(source, scratch)?.to_vec())),
        // Its content has no end that anybody else could find.
        6 => Err(Wrong::Said(format!(
            "the key '{}' is of a module's type as only a candidate of Redis 4.0 wrote it",
            name.escape_ascii()
        ))),
        modules::KIND => {
            let module = Module::read(source)?;
            if module.has_entries() {
                let id = write::length(modules::id(&module.name, module.version));
                let head = [&[kind], id.as_bytes()].concat();
                let len = (head.len() + payload::FOOTER_BYTES) as u64;
                source.kept = Some((head, len));
                let skipped = skip_module(source);
                let (kept, len) = source.kept.take().unwrap_or_default();
                skipped?;
                return Ok(if len > VALUE_BYTES_MAX as u64 {
                    FileValue::TooLong(len)
                } else {
                    sealed(newer::known_kind(kind, is_valkey, &kept[1..])?.unwrap_or(kept))
                });
            }
            if !module.is_json() {
                skip_module(source)?;
                return Ok(FileValue::Module(module.to_string()));
            }
            Ok(sealed(modules::in_known_form(&module, source)?))
        }
        kind => {
            source.kept = Some((vec![kind], 1 + payload::FOOTER_BYTES as u64));
            let skipped = skip_value(kind, is_valkey, source);
            let (kept, len) = source.kept.take().unwrap_or_default();
            match skipped {
                Ok(()) if len > VALUE_BYTES_MAX as u64 => Ok(FileValue::TooLong(len)),
                Ok(()) if kind == newer::ARRAY => Ok(FileValue::Array),
                Ok(()) => {
                    let known = newer::known_kind(kind, is_valkey, &kept[1..])?;
                    Ok(FileValue::Payload(payload::seal(known.unwrap_or(kept), payload::VERSION)))
                }
                Err(refused) if source.has_ended => Err(refused.into()),
                Err(_) => Err(Wrong::Said(format!(
                    "the value of the key '{}' is of kind {kind}, and is damaged or not known to this \
                     build",
                    name.escape_ascii()
                ))),
            }
        }
    }
}

/// Makes the bytes of a file: what each call appends follows what the one before did.
#[derive(Debug, Default)]
pub struct FileWriter {
    sum: Crc64,
}

impl FileWriter {
    /// Begins a file; `about` names whoever writes it.
    pub fn begin(about: &[(&str, &str)], out: &mut Vec<u8>) -> FileWriter {
        FileWriter::begin_version(payload::VERSION, about, out)
    }

    /// The same with a later version of the format.
    pub fn begin_version(version: u16, about: &[(&str, &str)], out: &mut Vec<u8>) -> FileWriter {
        let mut writer = FileWriter::default();
        writer.put(out, |out| {
            out.extend_from_slice(MAGIC);
            out.extend_from_slice(format!("{version:04}").as_bytes());
            for (name, value) in about {
                out.push(ABOUT);
                write::push_string(out, name.as_bytes());
                write::push_string(out, value.as_bytes());
            }
        });
        writer
    }

    /// Appends a library of functions; all of them come before the first database.
    pub fn library(&mut self, code: &[u8], out: &mut Vec<u8>) {
        self.put(out, |out| {
            out.push(LIBRARY);
            write::push_string(out, code);
        });
    }

    /// Says which name the next database's family has.
    pub fn database_name(&mut self, name: &[u8], out: &mut Vec<u8>) {
        self.field(DATABASE_NAME, name, out);
    }

    /// Says which number the next database has in Cairn. It follows the name.
    pub fn database_number(&mut self, db: u64, out: &mut Vec<u8>) {
        self.field(DATABASE_NUMBER, db.to_string().as_bytes(), out);
    }

    /// Appends a library of the tenant that was named last. Redis skips it.
    pub fn tenant_library(&mut self, code: &[u8], out: &mut Vec<u8>) {
        self.field(TENANT_LIBRARY, code, out);
    }

    fn field(&mut self, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
        self.put(out, |out| {
            out.push(ABOUT);
            write::push_string(out, name);
            write::push_string(out, value);
        });
    }

    /// Says that the keys from here on are in that database, and how many of them come.
    pub fn database(&mut self, db: u64, keys: u64, expires: u64, out: &mut Vec<u8>) {
        self.put(out, |out| {
            out.push(DATABASE);
            out.extend_from_slice(write::length(db).as_bytes());
            out.push(SIZES);
            out.extend_from_slice(write::length(keys).as_bytes());
            out.extend_from_slice(write::length(expires).as_bytes());
        });
    }

    /// Appends what stands before a key's value, whose kind this is.
    pub fn key(&mut self, kind: u8, name: &[u8], deadline_ms: Option<u64>, out: &mut Vec<u8>) {
        self.put(out, |out| {
            if let Some(ms) = deadline_ms {
                out.push(DEADLINE_MS);
                out.extend_from_slice(&ms.to_le_bytes());
            }
            out.push(kind);
            write::push_string(out, name);
        });
    }

    /// Appends the next bytes of a value.
    pub fn value(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.put(out, |out| out.extend_from_slice(bytes));
    }

    /// Appends the end.
    pub fn end(mut self, out: &mut Vec<u8>) {
        self.put(out, |out| out.push(END));
        out.extend_from_slice(&self.sum.value().to_le_bytes());
    }

    fn put(&mut self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let start = out.len();
        write(out);
        self.sum.add(&out[start..]);
    }
}
