//! The messages between `cairn` and its child process `cairn-s3`. Not a stable API.
//!
//! The child writes [`GREETING`] and a [`Reply`] that says whether its configuration is valid. It
//! then answers one [`Request`] at a time. A message is a tag byte and its fields. Numbers are
//! little-endian `u64`, and strings and lists start with their length.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Read, Write};

/// Identifies the program and the version of these messages.
pub const GREETING: [u8; 11] = *b"cairn-s3 1\n";

/// An operation on a bucket. Names are relative to the prefix in the bucket's URL.
#[derive(Debug)]
pub enum Request<'a> {
    /// Creates or replaces an object.
    Put { name: String, bytes: Cow<'a, [u8]> },
    /// Reads an object, and fails if it is larger than `bytes_max`.
    Get { name: String, bytes_max: u64 },
    /// Lists the objects anywhere below `dir` whose names sort after `after`.
    List { dir: String, after: String },
    /// Lists the direct subfolders of `dir`.
    Folders { dir: String },
    /// Deletes those of the objects that exist.
    Delete { names: Vec<String> },
}

/// An object in a listing.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name, relative to the prefix.
    pub name: String,
    /// The object's size.
    pub bytes: u64,
    /// Unix time of the upload, by the server's clock.
    pub modified_ms: u64,
}

/// The outcome of a [`Request`].
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// Success without a result.
    Done,
    /// A one-line error for the operator.
    Failed(String),
    /// The bucket exists, but the object does not.
    Missing,
    /// An object's contents.
    Object(Vec<u8>),
    /// Objects, sorted by name.
    Entries(Vec<Entry>),
    /// Bare folder names, sorted.
    Folders(Vec<String>),
}

impl Request<'_> {
    /// Writes and flushes the request.
    pub fn write(&self, to: &mut impl Write) -> io::Result<()> {
        match self {
            Request::Put { name, bytes } => write_head(to, b'P', &[name.as_bytes(), bytes])?,
            Request::Get { name, bytes_max } => {
                write_head(to, b'G', &[name.as_bytes()])?;
                write_number(to, *bytes_max)?;
            }
            Request::List { dir, after } => {
                write_head(to, b'L', &[dir.as_bytes(), after.as_bytes()])?;
            }
            Request::Folders { dir } => write_head(to, b'F', &[dir.as_bytes()])?,
            Request::Delete { names } => write_names(to, b'D', names)?,
        }
        to.flush()
    }

    /// Reads a request. A truncated one is an `UnexpectedEof` error.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        Ok(match &read_array(from)? {
            b"P" => Request::Put { name: read_text(from)?, bytes: read_bytes(from)?.into() },
            b"G" => Request::Get { name: read_text(from)?, bytes_max: read_number(from)? },
            b"L" => Request::List { dir: read_text(from)?, after: read_text(from)? },
            b"F" => Request::Folders { dir: read_text(from)? },
            b"D" => Request::Delete { names: read_list(from, read_text)? },
            _ => return Err(ErrorKind::InvalidData.into()),
        })
    }
}

impl Reply {
    /// Writes and flushes the reply.
    pub fn write(&self, to: &mut impl Write) -> io::Result<()> {
        match self {
            Reply::Done => to.write_all(b"+")?,
            Reply::Failed(why) => write_head(to, b'-', &[why.as_bytes()])?,
            Reply::Missing => to.write_all(b"M")?,
            Reply::Object(bytes) => write_head(to, b'O', &[bytes])?,
            Reply::Entries(entries) => {
                to.write_all(b"E")?;
                write_number(to, entries.len() as u64)?;
                entries.iter().try_for_each(|entry| entry.write(to))?;
            }
            Reply::Folders(names) => write_names(to, b'F', names)?,
        }
        to.flush()
    }

    /// Reads a reply. A truncated one is an `UnexpectedEof` error.
    pub fn read(from: &mut impl Read) -> io::Result<Reply> {
        Ok(match &read_array(from)? {
            b"+" => Reply::Done,
            b"-" => Reply::Failed(read_text(from)?),
            b"M" => Reply::Missing,
            b"O" => Reply::Object(read_bytes(from)?),
            b"E" => Reply::Entries(read_list(from, Entry::read)?),
            b"F" => Reply::Folders(read_list(from, read_text)?),
            _ => return Err(ErrorKind::InvalidData.into()),
        })
    }
}

impl Entry {
    fn write(&self, to: &mut impl Write) -> io::Result<()> {
        write_bytes(to, self.name.as_bytes())?;
        write_number(to, self.bytes)?;
        write_number(to, self.modified_ms)
    }

    fn read(from: &mut impl Read) -> io::Result<Entry> {
        let name = read_text(from)?;
        Ok(Entry { name, bytes: read_number(from)?, modified_ms: read_number(from)? })
    }
}

/// Reads the child's first bytes, and returns whether it uses this version of the messages.
pub fn read_greeting(from: &mut impl Read) -> io::Result<bool> {
    Ok(read_array(from)? == GREETING)
}

fn write_head(to: &mut impl Write, tag: u8, fields: &[&[u8]]) -> io::Result<()> {
    to.write_all(&[tag])?;
    fields.iter().try_for_each(|field| write_bytes(to, field))
}

fn write_names(to: &mut impl Write, tag: u8, names: &[String]) -> io::Result<()> {
    to.write_all(&[tag])?;
    write_number(to, names.len() as u64)?;
    names.iter().try_for_each(|name| write_bytes(to, name.as_bytes()))
}

fn write_bytes(to: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    write_number(to, bytes.len() as u64)?;
    to.write_all(bytes)
}

fn write_number(to: &mut impl Write, number: u64) -> io::Result<()> {
    to.write_all(&number.to_le_bytes())
}

fn read_array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_number(from: &mut impl Read) -> io::Result<u64> {
    read_array(from).map(u64::from_le_bytes)
}

fn read_bytes(from: &mut impl Read) -> io::Result<Vec<u8>> {
    const FIELD_BYTES_MAX: u64 = 1 << 30;
    let len_bytes = read_number(from)?;
    if len_bytes > FIELD_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; len_bytes as usize];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_text(from: &mut impl Read) -> io::Result<String> {
    String::from_utf8(read_bytes(from)?).map_err(|_| ErrorKind::InvalidData.into())
}

fn read_list<R: Read, T>(from: &mut R, read: fn(&mut R) -> io::Result<T>) -> io::Result<Vec<T>> {
    (0..read_number(from)?).map(|_| read(from)).collect()
}
