//! Node attributes: `=>{$weight: 2; $slop: 1}`.

use super::ast::{AnnOptions, HybridPolicy, Node, NodeKind};
use super::error::{QueryError, quote};
use super::numbers::{parse_count, parse_number};
use super::parser::Parser;

/// An attribute or option: its uppercase name, value and offset.
pub(super) struct Attribute {
    pub(super) name: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) at: usize,
}

impl Parser<'_> {
    /// Parses trailing attributes and applies them to `part`.
    pub(super) fn attributes(&mut self, part: Option<Node>) -> Result<Option<Node>, QueryError> {
        let mut part = part;
        loop {
            let mut ahead = self.reader;
            ahead.skip_blanks();
            if !ahead.eat("=>") {
                return Ok(part);
            }
            ahead.skip_blanks();
            match ahead.peek() {
                Some(b'{') => self.reader = ahead,
                Some(b'[') => return Ok(part),
                _ => return Err(ahead.error("expected attributes `{...}` or `[KNN ...]` here")),
            }
            // Validate the attributes even of a dropped stop word.
            let mut vanished = Node::new(NodeKind::Nothing);
            let node = part.as_mut().unwrap_or(&mut vanished);
            for attribute in self.attribute_list()? {
                set(node, &attribute)
                    .map_err(|reason| self.attribute_error(&attribute, &reason))?;
            }
        }
    }

    /// Parses `{$name: value; ...}`.
    pub(super) fn attribute_list(&mut self) -> Result<Vec<Attribute>, QueryError> {
        self.reader.at += 1;
        let mut attributes = Vec::new();
        loop {
            self.reader.skip_blanks();
            if self.reader.eat("}") {
                return Ok(attributes);
            }
            let at = self.reader.at;
            self.reader.expect("$", "expected an attribute, such as $weight: 2, or `}`")?;
            let name = self.reader.take_name().to_ascii_uppercase();
            self.reader.skip_blanks();
            self.reader.expect(":", "expected `:` after the name of the attribute")?;
            let value = self.value(b";}")?;
            attributes.push(Attribute { name, value, at });
            self.reader.skip_blanks();
            if !self.reader.eat(";") && self.reader.peek() != Some(b'}') {
                return Err(self.reader.error("expected `;` or `}` after the attribute"));
            }
        }
    }

    /// Parses a parameter, or a value terminated by whitespace or one of `ends`.
    pub(super) fn value(&mut self, ends: &[u8]) -> Result<Vec<u8>, QueryError> {
        self.reader.skip_blanks();
        if self.reader.eat("$") {
            return self.param();
        }
        match self.reader.take_until(ends) {
            [] => Err(self.reader.error("expected a value here")),
            value => Ok(value.to_vec()),
        }
    }

    /// Returns a syntax error at an attribute or option.
    pub(super) fn attribute_error(&self, attribute: &Attribute, reason: &str) -> QueryError {
        QueryError::syntax(self.reader.text, attribute.at, reason)
    }
}

/// Validates and sets a node attribute.
fn set(node: &mut Node, Attribute { name, value, .. }: &Attribute) -> Result<(), String> {
    match name.as_slice() {
        b"WEIGHT" => {
            let weight = parse_number(value).filter(|&weight| weight >= 0.0 && weight.is_finite());
            node.weight = weight.ok_or("the weight must be a number, 0 or above")?;
        }
        b"SLOP" => {
            let slop = parse_count(value).and_then(|slop| u32::try_from(slop).ok());
            node.slop = Some(slop.ok_or("the slop must be a whole number, 0 or above")?);
        }
        b"INORDER" => node.in_order = Some(parse_bool(value)?),
        // Phonetic matching is unsupported, so the flag has no effect.
        b"PHONETIC" => drop(parse_bool(value)?),
        _ => {
            let NodeKind::VectorRange { distance_as, effort, .. } = &mut node.kind else {
                return Err(format!("`${}` is not an attribute of this clause", quote(name)));
            };
            if name == b"YIELD_DISTANCE_AS" {
                *distance_as = Some(value.clone());
            } else {
                effort.set(name, value)?;
            }
        }
    }
    Ok(())
}

fn parse_bool(value: &[u8]) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_slice() {
        b"true" | b"1" => Ok(true),
        b"false" | b"0" => Ok(false),
        _ => Err("expected true or false as the value".to_owned()),
    }
}

impl AnnOptions {
    /// Validates and sets a vector search option. `name` must be uppercase.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8]) -> Result<(), String> {
        let count = || {
            let count = parse_count(value).filter(|&count| count > 0);
            count.ok_or_else(|| format!("{} must be a whole number above 0", quote(name)))
        };
        match name {
            b"EF_RUNTIME" => self.ef_runtime = Some(count()?),
            b"SEARCH_WINDOW_SIZE" => self.search_window_size = Some(count()?),
            b"BATCH_SIZE" => self.batch_size = Some(count()?),
            b"EPSILON" => {
                let epsilon = parse_number(value).filter(|&epsilon| epsilon >= 0.0);
                self.epsilon = Some(epsilon.ok_or("EPSILON must be a number, 0 or above")?);
            }
            b"HYBRID_POLICY" => {
                self.policy = Some(match value.to_ascii_uppercase().as_slice() {
                    b"ADHOC_BF" => HybridPolicy::AdHoc,
                    b"BATCHES" => HybridPolicy::Batches,
                    _ => return Err("HYBRID_POLICY must be ADHOC_BF or BATCHES".to_owned()),
                });
            }
            // These tune RediSearch's internals and never affect results.
            b"SEARCH_BUFFER_CAPACITY" | b"USE_SEARCH_HISTORY" | b"SHARD_K_RATIO" => {}
            _ => return Err(format!("`{}` is not an option of a vector search", quote(name))),
        }
        Ok(())
    }
}
