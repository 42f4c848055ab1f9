//! Argument parsers shared by the FT.* commands.

use cairn_protocol::command::Args;

use crate::base::failure::{Failure, Outcome};

/// Parses a count followed by that many arguments.
pub(crate) fn counted<'a>(args: &mut Args<'a>, option: &str) -> Outcome<Vec<&'a [u8]>> {
    let count = args.uint().map_err(|_| {
        Failure::text(format!("ERR {option} must be followed by an argument count"))
    })?;
    if count > args.left() as u64 {
        return Err(Failure::text(format!(
            "ERR {option} declares {count} arguments, but fewer follow"
        )));
    }
    (0..count).map(|_| Ok(args.take()?)).collect()
}

/// A property to load from each document into the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    /// A field name or JSON path.
    pub(crate) path: Vec<u8>,
    /// The property's name in the reply.
    pub(crate) name: Vec<u8>,
}

impl Load {
    /// Creates a load of `name` without an alias.
    pub(crate) fn of(name: &[u8]) -> Load {
        Load { path: name.to_vec(), name: name.to_vec() }
    }
}

/// Parses the properties of LOAD or RETURN: `count path [AS name] ...`.
pub(crate) fn loads(args: &mut Args<'_>, option: &str) -> Outcome<Vec<Load>> {
    let (mut words, mut loads) = (counted(args, option)?.into_iter().peekable(), Vec::new());
    while let Some(path) = words.next() {
        let name = match words.next_if(|word| word.eq_ignore_ascii_case(b"AS")) {
            Some(_) => words.next(),
            None => Some(path),
        };
        let name =
            name.ok_or_else(|| Failure::text(format!("ERR {option} needs a name after AS")))?;
        loads.push(Load { path: path.to_vec(), name: name.to_vec() });
    }
    Ok(loads)
}

/// Returns a property name without its optional `@` prefix.
pub(crate) fn property_name(word: &[u8]) -> Vec<u8> {
    word.strip_prefix(b"@").unwrap_or(word).to_vec()
}

/// Converts to `usize`, saturating.
pub(crate) fn size(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Returns the error for an unknown option. `refused` explains options that only other servers
/// support.
pub(crate) fn unknown(command: &str, word: &[u8], refused: &[(&str, &str)]) -> Failure {
    let found = refused.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    Failure::text(match found {
        Some((name, reason)) => format!("ERR {name} is not supported: {reason}"),
        None => format!("ERR {command} does not know the option '{}'", word.escape_ascii()),
    })
}
