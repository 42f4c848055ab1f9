//! Encodes JSON values as native RESP types instead of JSON text.

use cairn_protocol::resp::Writer;

use crate::base::failure::{Failure, Outcome};
use crate::values::json::{JsonType, Node, Number};

/// The representation of a JSON value in a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyFormat {
    /// As JSON text.
    Text,
    /// Numbers, booleans and null as native RESP types, everything else as text.
    Expand1,
    /// Native RESP arrays, maps and scalars at every level.
    Expand,
}

impl ReplyFormat {
    /// Parses the argument of FORMAT. `text` is the command's name for the default format.
    pub(super) fn named(name: &[u8], text: &str) -> Outcome<ReplyFormat> {
        let all = [
            (text, ReplyFormat::Text),
            ("EXPAND1", ReplyFormat::Expand1),
            ("EXPAND", ReplyFormat::Expand),
        ];
        let found = all.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(_, format)| format).ok_or(Failure::reply("ERR wrong reply format"))
    }

    pub(super) fn reply(self, node: &Node<'_>, w: &mut Writer<'_>) -> Outcome {
        match (self, node.kind()) {
            (ReplyFormat::Text, _)
            | (ReplyFormat::Expand1, JsonType::String | JsonType::Array | JsonType::Object) => {
                text(node, w)?
            }
            (_, JsonType::Array) => {
                w.array(node.len());
                node.children().try_for_each(|child| self.reply(&child?, w))?;
            }
            (_, JsonType::Object) => {
                w.map(node.len());
                for entry in node.entries() {
                    let (name, value) = entry?;
                    w.bulk(&name);
                    self.reply(&value, w)?;
                }
            }
            (_, JsonType::Boolean) => w.bool(node.as_bool() == Some(true)),
            _ => scalar(node, w)?,
        }
        Ok(())
    }
}

fn text(node: &Node<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut text = Vec::new();
    node.print(&mut text)?;
    w.bulk(&text);
    Ok(())
}

/// Writes a value in JSON.RESP format, where a container is an array that starts with its opening
/// bracket.
pub(super) fn bracketed(node: &Node<'_>, w: &mut Writer<'_>) -> Outcome {
    match node.kind() {
        JsonType::Array => {
            w.array(1 + node.len());
            w.simple("[");
            node.children().try_for_each(|child| bracketed(&child?, w))?;
        }
        JsonType::Object => {
            w.array(1 + 2 * node.len());
            w.simple("{");
            for entry in node.entries() {
                let (name, value) = entry?;
                w.bulk(&name);
                bracketed(&value, w)?;
            }
        }
        JsonType::Boolean => w.simple(if node.as_bool() == Some(true) { "true" } else { "false" }),
        _ => scalar(node, w)?,
    }
    Ok(())
}

/// Writes a string, number or null.
fn scalar(node: &Node<'_>, w: &mut Writer<'_>) -> Outcome {
    match (node.string()?, node.number()) {
        (Some(string), _) => w.bulk(&string),
        (_, Some(value)) => number(value, w),
        _ => w.null(),
    }
    Ok(())
}

pub(super) fn number(number: Number, w: &mut Writer<'_>) {
    match number {
        Number::Signed(value) => w.int(value),
        _ => w.double(number.as_f64()),
    }
}
