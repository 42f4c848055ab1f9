//! Operator precedence in dialects 2, 3 and 4: `-` and `~` bind tightest, then whitespace, then
//! `|`.
//!
//! ```text
//! union    = sequence ("|" sequence)*
//! sequence = operand+
//! operand  = ("-" | "~") operand | part attributes*
//! ```

use super::ast::{Node, NodeKind};
use super::error::QueryError;
use super::parser::{Group, Parser, all_of, any_of};

impl Parser<'_> {
    /// Parses sequences separated by `|`.
    pub(super) fn union_2(&mut self, group: &mut Group) -> Result<Option<Node>, QueryError> {
        let mut sequences = Vec::new();
        loop {
            sequences.extend(self.sequence_2(group)?);
            if !self.reader.eat("|") {
                return Ok(any_of(sequences, |kind| self.node(kind)));
            }
        }
    }

    /// Parses a sequence of operands, all of which must match.
    fn sequence_2(&mut self, group: &mut Group) -> Result<Option<Node>, QueryError> {
        let mut operands = Vec::new();
        loop {
            operands.extend(self.operand_2(group)?);
            if self.ends_sequence() {
                return Ok(all_of(operands, |kind| self.node(kind)));
            }
        }
    }

    /// Parses one operand and counts it in `group`.
    fn operand_2(&mut self, group: &mut Group) -> Result<Option<Node>, QueryError> {
        self.skip_ignored();
        group.operands += 1;
        self.signed_2(group)
    }

    /// Parses a clause with any leading `-` or `~` operators.
    pub(super) fn signed_2(&mut self, group: &mut Group) -> Result<Option<Node>, QueryError> {
        let Some(sign) = self.sign() else { return self.part(group) };
        let node = self.nested(|parser| {
            parser.skip_ignored();
            parser.signed_2(group)
        })?;
        Ok(node.map(|node| self.node(sign(Box::new(node)))))
    }

    /// Consumes `-` or `~`, if present.
    pub(super) fn sign(&mut self) -> Option<fn(Box<Node>) -> NodeKind> {
        if self.begins_number() {
            return None;
        }
        let glued = self.follows_word();
        if self.reader.eat("-") {
            if glued {
                self.note_hyphen_negation();
            }
            return Some(NodeKind::Not);
        }
        self.reader.eat("~").then_some(NodeKind::Optional)
    }
}
