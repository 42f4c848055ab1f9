//! Prints the binary encoding as JSON text.

use cairn_protocol::number::IntText;
use cairn_store::Result;

use super::DEPTH_MAX;
use super::binary_encoding::{Header, JsonType, Number, corrupt_document};
use super::node::Node;
use crate::base::failure::{Failure, Outcome};
use crate::values::string::LEN_BYTES_MAX;

/// Appends a number. A float gets its shortest round-trip form, always with a point or exponent.
#[inline]
pub(crate) fn print_number(number: Number, out: &mut Vec<u8>) {
    match number {
        Number::Signed(value) => out.extend_from_slice(IntText::signed(value).as_bytes()),
        Number::Unsigned(value) => out.extend_from_slice(IntText::unsigned(value).as_bytes()),
        Number::Float(value) => out.extend_from_slice(ryu::Buffer::new().format(value).as_bytes()),
    }
}

/// Appends a value at nesting level `depth` as compact JSON.
#[inline]
pub(super) fn compact(head: Header, body: &[u8], depth: usize, out: &mut Vec<u8>) -> Result<()> {
    match head {
        Header::Null => out.extend_from_slice(b"null"),
        Header::Boolean(true) => out.extend_from_slice(b"true"),
        Header::Boolean(false) => out.extend_from_slice(b"false"),
        Header::Number(number) => print_number(number, out),
        Header::String { .. } => quoted(body, out),
        _ => return container(head, body, depth, out),
    }
    Ok(())
}

fn container(head: Header, mut body: &[u8], depth: usize, out: &mut Vec<u8>) -> Result<()> {
    if depth >= DEPTH_MAX {
        return Err(corrupt_document());
    }
    let is_object = matches!(head, Header::Object { .. });
    out.push(if is_object { b'{' } else { b'[' });
    while !body.is_empty() {
        cairn_protocol::fuel::burn(1);
        if let Header::Packed { pack, .. } = head {
            let number;
            (number, body) = body.split_at_checked(pack.width()).ok_or_else(corrupt_document)?;
            print_number(pack.number(number), out);
        } else {
            if is_object {
                quoted(Header::split(&mut body)?.1, out);
                out.push(b':');
            }
            let (head, inner) = Header::split(&mut body)?;
            compact(head, inner, depth + 1, out)?;
        }
        if !body.is_empty() {
            out.push(b',');
        }
    }
    out.push(if is_object { b'}' } else { b']' });
    Ok(())
}

#[inline]
fn quoted(printed: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(printed);
    out.push(b'"');
}

/// The INDENT, NEWLINE and SPACE options of JSON.GET.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Layout<'l> {
    /// Written before each element, once per nesting level.
    pub(crate) indent: &'l [u8],
    /// Written at the end of each line.
    pub(crate) newline: &'l [u8],
    /// After a colon.
    pub(crate) space: &'l [u8],
}

impl Layout<'_> {
    /// Returns the total length of the three separators.
    pub(crate) fn bytes(&self) -> usize {
        self.indent.len() + self.newline.len() + self.space.len()
    }

    /// Appends a value at indentation `level`.
    pub(crate) fn value(&self, node: &Node<'_>, level: usize, out: &mut Vec<u8>) -> Outcome {
        match node.kind() {
            _ if self.bytes() == 0 => Ok(node.print(out)?),
            JsonType::Array => self.container(*b"[]", node.children(), level, out, |child, out| {
                self.value(&child?, level + 1, out)
            }),
            JsonType::Object => {
                self.container(*b"{}", node.members(), level, out, |member, out| {
                    let (name, value) = member?;
                    self.name(&name, out);
                    self.value(&value, level + 1, out)
                })
            }
            _ => Ok(node.print(out)?),
        }
    }

    /// Appends a member's name and colon.
    pub(crate) fn name(&self, printed: &[u8], out: &mut Vec<u8>) {
        quoted(printed, out);
        out.push(b':');
        out.extend_from_slice(self.space);
    }

    /// Appends a bracketed container, calling `each` to write every item.
    pub(crate) fn container<T>(
        &self,
        [opening, closing]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        level: usize,
        out: &mut Vec<u8>,
        mut each: impl FnMut(T, &mut Vec<u8>) -> Outcome,
    ) -> Outcome {
        out.push(opening);
        let mut is_empty = true;
        for item in items {
            cairn_protocol::fuel::burn(1);
            if !std::mem::take(&mut is_empty) {
                out.push(b',');
            }
            self.new_line(level + 1, out)?;
            each(item, out)?;
        }
        if !is_empty {
            self.new_line(level, out)?;
        }
        out.push(closing);
        Ok(())
    }

    /// Starts an indented line. Checks the output size each time, since a long indent can make even
    /// a small document huge.
    fn new_line(&self, level: usize, out: &mut Vec<u8>) -> Outcome {
        const SHORT_BYTES: u64 = 1 << 20;
        let len_bytes = out.len() as u64 + self.indent.len() as u64 * level as u64;
        if len_bytes > SHORT_BYTES {
            cairn_protocol::fuel::check_size(len_bytes as usize);
            if len_bytes > LEN_BYTES_MAX {
                return Err(Failure::reply("ERR the reply would be longer than 512 MiB"));
            }
        }
        out.extend_from_slice(self.newline);
        (0..level).for_each(|_| out.extend_from_slice(self.indent));
        Ok(())
    }
}
