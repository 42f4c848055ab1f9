//! Memories and files, as search reads them.

use cairn_client::{Client, Cmd, Error, FromValue, List, Value};

use crate::history::line_diff::TEXT_BYTES_MAX;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    Memory,
    File,
}

impl Kind {
    pub const ALL: [Kind; 2] = [Kind::Memory, Kind::File];

    pub const fn key_prefix(self) -> &'static str {
        match self {
            Kind::Memory => "mcp:memory:",
            Kind::File => "mcp:file:",
        }
    }

    pub fn key(self, name: &str) -> String {
        [self.key_prefix(), name].concat()
    }

    pub fn name(self) -> &'static str {
        match self {
            Kind::Memory => "memory",
            Kind::File => "file",
        }
    }
}

pub struct Document {
    pub kind: Kind,
    /// A memory's id or a file's path.
    pub name: String,
    pub text: String,
    /// The terms that are indexed in a memory's own key.
    pub words: String,
    pub made_us: Option<i64>,
}

impl Document {
    pub fn file(path: &str, text: String) -> Document {
        Document {
            kind: Kind::File,
            name: path.to_owned(),
            text,
            words: String::new(),
            made_us: None,
        }
    }
}

/// Reads documents by name. An item is `None` if its key is missing or holds something else.
pub async fn load(db: &Client, kind: Kind, names: &[&str]) -> Result<Vec<Option<Document>>, Error> {
    let read = |name| match kind {
        Kind::Memory => Cmd::new("HMGET").arg(kind.key(name)).args(["text", "words", "made_us"]),
        // Another program may have stored a value of any size.
        Kind::File => Cmd::new("GETRANGE").arg(kind.key(name)).uint(0).uint(TEXT_BYTES_MAX as u64),
    };
    let reads = names.iter().fold(db.pipeline(), |reads, name| reads.cmd(read(name)));
    let replies = reads.execute().await?.into_iter().zip(names);
    replies
        .map(|(reply, name)| match reply {
            Err(error) if error.code() == Some("WRONGTYPE") => Ok(None),
            reply => Ok(parse(kind, name, reply?)),
        })
        .collect()
}

fn parse(kind: Kind, name: &str, reply: Value) -> Option<Document> {
    if kind == Kind::File {
        return Some(Document::file(name, str::from_utf8(reply.as_bytes()?).ok()?.to_owned()));
    }
    let fields: [Value; 3] = List::from_value(reply).ok()?.0.try_into().ok()?;
    let [text, words, made_us] =
        fields.map(|it| Some(String::from_utf8_lossy(it.as_bytes()?).into_owned()));
    Some(Document {
        kind,
        name: name.to_owned(),
        text: text?,
        words: words.unwrap_or_default(),
        made_us: made_us.and_then(|it| it.parse().ok()).map(|it: f64| it as i64),
    })
}
