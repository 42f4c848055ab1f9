//! RDB file framing.
//!
//! ```text
//! "REDIS", four-digit version | records | 255, CRC-64 u64 of all preceding bytes (0: no checksum)
//! record: 250 aux field: name, value (`lua`: a script for replicas)
//!         251 key count, volatile key count    | 254 database
//!         244 slot, key count, volatile key count
//!         245 function library code            | 247 module aux data
//!         242 hash template                    | 243 module metadata for the next key
//!         for the next key: 253 expiry time i32, in seconds | 252 expiry time u64, in milliseconds
//!             | 248 idle seconds | 249 LFU counter u8
//!         RDB type u8 | key | value
//! ```
//!
//! [`FileReader`] yields values for RESTORE to decode. [`FileWriter`] produces files that Redis 7.0
//! and later can load. Neither does I/O itself.

use cairn_protocol::number::parse_u64;

use super::hash_templates::{self, Templates};
use super::modules::{self, AuxData, ModuleId};
use super::skip::{skip_module, skip_value};
use super::strings::{byte, bytes};
use super::{Crc64, RdbError, Source, array, downgrade, payload, read_length, read_string, write};

#[cfg(test)]
mod tests;

const MAGIC: &[u8; 5] = b"REDIS";
/// File header of Valkey 9.0 and later, which replaces "REDIS" and the version.
const VALKEY: &[u8; 9] = b"VALKEY080";
/// Aux field with the name of the next database. Redis ignores unknown aux fields.
const DATABASE_NAME: &[u8] = b"cairn-db-name";
/// Aux field with Cairn's number for the next database, if it differs from the one written for
/// Redis.
const DATABASE_NUMBER: &[u8] = b"cairn-db-number";
/// Aux field with a function library of the last named tenant. Redis has a single namespace for all
/// libraries.
const TENANT_LIBRARY: &[u8] = b"cairn-library";
/// First RDB version with a checksum.
const CHECKSUM_VERSION: u32 = 5;

/// All RDB value types are below this.
const FIRST_OPCODE: u8 = 240;
const TEMPLATE: u8 = 242;
const SLOT: u8 = 244;
/// Opcode of a function library.
pub const LIBRARY: u8 = 245;
const LIBRARY_PRE_GA: u8 = 246;
const MODULE_DATA: u8 = 247;
const IDLE: u8 = 248;
const FREQ: u8 = 249;
const AUX: u8 = 250;
const RESIZE_DB: u8 = 251;
const EXPIRE_TIME_MS: u8 = 252;
const EXPIRE_TIME_SECONDS: u8 = 253;
const DATABASE: u8 = 254;
const END: u8 = 255;

/// Aux field with a Lua script.
const SCRIPT: &[u8; 3] = b"lua";

/// Maximum size of an imported value. A larger one would not fit in a request.
const VALUE_BYTES_MAX: usize = 512 << 20;

/// Maximum capacity of the decompression buffer that is retained between items.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

/// An item read from an RDB file.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    /// The name of the next database's family. Unlike the name, the database number is only
    /// meaningful in the cluster that wrote the file.
    DatabaseName(Vec<u8>),
    /// A key and its value.
    Key(FileKey),
    /// The code of a function library.
    Library(Vec<u8>),
    /// A Lua script. Redis before 7 includes these for replicas.
    Script(Vec<u8>),
    /// The name of a module whose aux data was skipped.
    ModuleData(String),
    /// The names of RediSearch indexes whose definitions were skipped.
    Indexes(Vec<Vec<u8>>),
    /// Size hint for the current database.
    Sizes {
        /// Total number of keys.
        keys: u64,
    },
}

/// A key read from an RDB file.
#[derive(Debug, PartialEq, Eq)]
pub struct FileKey {
    /// The database number.
    pub db: u64,
    /// The key name.
    pub name: Vec<u8>,
    /// Expiry time in Unix milliseconds.
    pub deadline_ms: Option<u64>,
    /// The value.
    pub value: FileValue,
}

/// A value read from an RDB file.
#[derive(Debug, PartialEq, Eq)]
pub enum FileValue {
    /// A decompressed string.
    String(Vec<u8>),
    /// A RESTORE payload, for any other supported type.
    Payload(Vec<u8>),
    /// A skipped module value, with the module's name.
    Module(String),
    /// A skipped Redis 8.8 array.
    Array,
    /// A value skipped as too large for a request, with its size in bytes.
    TooLong(u64),
}

/// A fatal error in reading an RDB file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileError {
    /// The error message.
    pub what: String,
    /// Byte offset of the error.
    pub at: u64,
    /// Whether the file is truncated there.
    pub is_cut: bool,
}

impl std::fmt::Display for FileError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, at byte {}", self.what, self.at)
    }
}

/// A source that counts and checksums the bytes read, and can capture them.
struct TeeSource<S> {
    source: S,
    at: u64,
    sum: Crc64,
    has_ended: bool,
    /// The captured bytes, and their total length including any beyond the limit.
    captured: Option<(Vec<u8>, u64)>,
}

impl<S: Source> Source for TeeSource<S> {
    fn take(&mut self, len: u64) -> Option<&[u8]> {
        let Some(bytes) = self.source.take(len) else {
            self.has_ended = true;
            return None;
        };
        self.at += len;
        self.sum.add(bytes);
        if let Some((captured, seen)) = &mut self.captured {
            *seen += len;
            if *seen <= VALUE_BYTES_MAX as u64 {
                captured.extend_from_slice(bytes);
            }
        }
        Some(bytes)
    }
}

/// Reads an RDB file in a single sequential pass.
pub struct FileReader<S> {
    source: TeeSource<S>,
    version: u32,
    /// Whether the file uses Valkey's type numbering.
    is_valkey: bool,
    db: u64,
    is_over: bool,
    templates: Templates,
    /// Decompression buffer.
    scratch: Vec<u8>,
}

impl<S: Source> FileReader<S> {
    /// Reads the file header.
    ///
    /// # Errors
    /// [`FileError`] if this is not an RDB file or its version is unsupported.
    pub fn open(source: S) -> Result<FileReader<S>, FileError> {
        let (sum, captured) = (Crc64::default(), None);
        let mut source = TeeSource { source, at: 0, sum, has_ended: false, captured };
        let head = source.take(9).map(<[u8]>::to_vec);
        let refused = |what: String, is_cut| Err(FileError { what, at: 0, is_cut });
        let Some(head) = head else {
            return refused("it is shorter than any RDB file".to_owned(), true);
        };
        let is_valkey = head == VALKEY;
        let newest = u32::from(downgrade::REDIS_MAX);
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
            _ => refused("it is not an RDB file: it does not begin with REDIS".to_owned(), false),
        }
    }

    /// Returns the number of bytes read so far.
    pub fn offset(&self) -> u64 {
        self.source.at
    }

    /// Returns the source, for reading any data after the file.
    pub fn into_source(self) -> S {
        self.source.source
    }

    /// Returns the underlying source.
    pub fn source(&self) -> &S {
        &self.source.source
    }

    /// Returns the next item, or `None` at the end of the file once the checksum is verified.
    ///
    /// # Errors
    /// [`FileError`] if the file is corrupt or truncated.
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
                ItemError::Message(what) => what,
                ItemError::Malformed => "the data there is invalid: it is damaged".to_owned(),
            };
            FileError {
                what,
                at: if has_ended { self.source.at } else { start },
                is_cut: has_ended,
            }
        })
    }

    fn read_item(&mut self, scratch: &mut Vec<u8>) -> Result<Option<Item>, ItemError> {
        let (mut deadline_ms, mut own_db, source) = (None, None, &mut self.source);
        loop {
            match byte(source)? {
                END => return self.read_end().map(|()| None),
                DATABASE => self.db = own_db.take().unwrap_or(read_length(source)?),
                RESIZE_DB => {
                    let keys = read_length(source)?;
                    read_length(source)?;
                    return Ok(Some(Item::Sizes { keys }));
                }
                AUX => {
                    let field = read_string(source, scratch)?;
                    let (is_script, is_name) = (*field == *SCRIPT, *field == *DATABASE_NAME);
                    let (is_number, is_library) =
                        (*field == *DATABASE_NUMBER, *field == *TENANT_LIBRARY);
                    let value = read_string(source, scratch)?;
                    if is_number {
                        own_db = Some(parse_u64(value).ok_or(ItemError::Malformed)?);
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
                    return Err(ItemError::Message(format!(
                        "something that only newer servers write, of kind {opcode}"
                    )));
                }
                SLOT => (0..3).try_for_each(|_| read_length(source).map(drop))?,
                LIBRARY => {
                    let code = read_string(source, scratch)?.to_vec();
                    return Ok(Some(Item::Library(code)));
                }
                LIBRARY_PRE_GA => {
                    let what = "a function library in the format of a Redis 7.0 release candidate";
                    return Err(ItemError::Message(what.to_owned()));
                }
                MODULE_DATA => {
                    let module = ModuleId::read(source)?;
                    // Skip Redis's `when_opcode` and `when` fields, which say whether the data
                    // precedes or follows the keys.
                    read_length(source)?;
                    read_length(source)?;
                    match module.read_data(source)? {
                        AuxData::Nothing => {}
                        AuxData::Indexes(names) => return Ok(Some(Item::Indexes(names))),
                        AuxData::Other => return Ok(Some(Item::ModuleData(module.name))),
                    }
                }
                // LRU and LFU data is not imported.
                IDLE => drop(read_length(source)?),
                FREQ => drop(byte(source)?),
                EXPIRE_TIME_MS => {
                    let ms = i64::from_le_bytes(array(&mut bytes(source, 8)?)?);
                    deadline_ms = Some(u64::try_from(ms).unwrap_or(0));
                }
                EXPIRE_TIME_SECONDS => {
                    let seconds = i32::from_le_bytes(array(&mut bytes(source, 4)?)?);
                    deadline_ms = Some(u64::try_from(seconds).unwrap_or(0) * 1000);
                }
                kind => {
                    let name = read_string(source, scratch)?.to_vec();
                    let value = match hash_templates::is_kind(kind) && !self.is_valkey {
                        true => seal_value(self.templates.read_hash(kind, source)?),
                        false => read_file_value((kind, self.is_valkey), source, &name, scratch)?,
                    };
                    return Ok(Some(Item::Key(FileKey { db: self.db, name, deadline_ms, value })));
                }
            }
        }
    }

    fn read_end(&mut self) -> Result<(), ItemError> {
        let sum = self.source.sum.value();
        if self.version >= CHECKSUM_VERSION {
            let stored_checksum = u64::from_le_bytes(array(&mut bytes(&mut self.source, 8)?)?);
            if stored_checksum != 0 && stored_checksum != sum {
                let what = "its checksum does not match: something before it is damaged";
                return Err(ItemError::Message(what.to_owned()));
            }
        }
        self.is_over = true;
        Ok(())
    }
}

/// An error in reading an item.
enum ItemError {
    /// The data is invalid.
    Malformed,
    Message(String),
}

impl From<RdbError> for ItemError {
    fn from(_: RdbError) -> ItemError {
        ItemError::Malformed
    }
}

/// Turns a type byte and value into a payload, unless it is too large for a request.
fn seal_value(content: Vec<u8>) -> FileValue {
    match content.len() + payload::FOOTER_BYTES {
        len if len > VALUE_BYTES_MAX => FileValue::TooLong(len as u64),
        _ => FileValue::Payload(payload::seal(content, payload::VERSION)),
    }
}

fn read_file_value<S: Source>(
    (kind, is_valkey): (u8, bool),
    source: &mut TeeSource<S>,
    name: &[u8],
    scratch: &mut Vec<u8>,
) -> Result<FileValue, ItemError> {
    match kind {
        write::STRING => Ok(FileValue::String(read_string(source, scratch)?.to_vec())),
        // This format has no end marker, so only the module could skip it.
        6 => Err(ItemError::Message(format!(
            "the key '{}' has a module type in the format of a Redis 4.0 release candidate",
            name.escape_ascii()
        ))),
        modules::KIND => {
            let module = ModuleId::read(source)?;
            if module.has_entries() {
                let id = write::length(modules::id(&module.name, module.version));
                let head = [&[kind], id.as_bytes()].concat();
                let len = (head.len() + payload::FOOTER_BYTES) as u64;
                source.captured = Some((head, len));
                let skipped = skip_module(source);
                let (captured, len) = source.captured.take().unwrap_or_default();
                skipped?;
                return Ok(if len > VALUE_BYTES_MAX as u64 {
                    FileValue::TooLong(len)
                } else {
                    seal_value(
                        downgrade::downgrade_value(kind, is_valkey, &captured[1..])?
                            .unwrap_or(captured),
                    )
                });
            }
            if !module.is_json() {
                skip_module(source)?;
                return Ok(FileValue::Module(module.to_string()));
            }
            Ok(seal_value(modules::downgrade_json(&module, source)?))
        }
        kind => {
            source.captured = Some((vec![kind], 1 + payload::FOOTER_BYTES as u64));
            let skipped = skip_value(kind, is_valkey, source);
            let (captured, len) = source.captured.take().unwrap_or_default();
            match skipped {
                Ok(()) if len > VALUE_BYTES_MAX as u64 => Ok(FileValue::TooLong(len)),
                Ok(()) if kind == downgrade::ARRAY => Ok(FileValue::Array),
                Ok(()) => {
                    let known = downgrade::downgrade_value(kind, is_valkey, &captured[1..])?;
                    Ok(FileValue::Payload(payload::seal(
                        known.unwrap_or(captured),
                        payload::VERSION,
                    )))
                }
                Err(refused) if source.has_ended => Err(refused.into()),
                Err(_) => Err(ItemError::Message(format!(
                    "the value of the key '{}' is of kind {kind}, and is damaged or not known to this \
                     build",
                    name.escape_ascii()
                ))),
            }
        }
    }
}

/// Encodes an RDB file incrementally. The file is the concatenated output of all calls.
#[derive(Debug, Default)]
pub struct FileWriter {
    sum: Crc64,
}

impl FileWriter {
    /// Writes the file header, with `about` as aux fields.
    pub fn begin(about: &[(&str, &str)], out: &mut Vec<u8>) -> FileWriter {
        FileWriter::begin_version(payload::VERSION, about, out)
    }

    /// Writes the file header with the given RDB version, which may be [Valkey's](downgrade::VALKEY).
    pub fn begin_version(version: u16, about: &[(&str, &str)], out: &mut Vec<u8>) -> FileWriter {
        let mut writer = FileWriter::default();
        writer.put(out, |out| {
            if version == downgrade::VALKEY {
                out.extend_from_slice(VALKEY);
            } else {
                out.extend_from_slice(MAGIC);
                out.extend_from_slice(format!("{version:04}").as_bytes());
            }
            for (name, value) in about {
                out.push(AUX);
                write::push_string(out, name.as_bytes());
                write::push_string(out, value.as_bytes());
            }
        });
        writer
    }

    /// Appends a function library. Libraries must precede the first database.
    pub fn library(&mut self, code: &[u8], out: &mut Vec<u8>) {
        self.put(out, |out| {
            out.push(LIBRARY);
            write::push_string(out, code);
        });
    }

    /// Appends the name of the next database's family.
    pub fn database_name(&mut self, name: &[u8], out: &mut Vec<u8>) {
        self.field(DATABASE_NAME, name, out);
    }

    /// Appends Cairn's number for the next database. Must follow the name.
    pub fn database_number(&mut self, db: u64, out: &mut Vec<u8>) {
        self.field(DATABASE_NUMBER, db.to_string().as_bytes(), out);
    }

    /// Appends a function library for the most recently named tenant. Redis skips it.
    pub fn tenant_library(&mut self, code: &[u8], out: &mut Vec<u8>) {
        self.field(TENANT_LIBRARY, code, out);
    }

    fn field(&mut self, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
        self.put(out, |out| {
            out.push(AUX);
            write::push_string(out, name);
            write::push_string(out, value);
        });
    }

    /// Starts database `db`, with its key counts.
    pub fn database(&mut self, db: u64, keys: u64, expires: u64, out: &mut Vec<u8>) {
        self.put(out, |out| {
            out.push(DATABASE);
            out.extend_from_slice(write::length(db).as_bytes());
            out.push(RESIZE_DB);
            out.extend_from_slice(write::length(keys).as_bytes());
            out.extend_from_slice(write::length(expires).as_bytes());
        });
    }

    /// Appends a key's expiry time, RDB type and name. The value must follow.
    pub fn key(&mut self, kind: u8, name: &[u8], deadline_ms: Option<u64>, out: &mut Vec<u8>) {
        self.put(out, |out| {
            if let Some(ms) = deadline_ms {
                out.push(EXPIRE_TIME_MS);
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

    /// Appends the end marker and the checksum.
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
