//! Operator precedence in dialect 1, the default for old clients.
//!
//! Consecutive words bind tightest, then `|`, then whitespace between other clauses. A prefix
//! operator (`-` or `~`) applies to everything up to the next one. So `hello world | "goodbye"
//! moon` means `((hello world) | "goodbye") moon`, and `-hello world` means `-(hello world)`.
//!
//! ```text
//! sequence = union+
//! union    = operand ("|" operand)*
//! operand  = ("-" | "~") tail | word+ attributes* | part attributes*
//! tail     = operand, and the following unions that do not start with "-" or "~"
//! ```

use super::ast::Node;
use super::error::QueryError;
use super::parser::{Group, Parser, all_of, any_of};

impl Parser<'_> {
    /// Parses a sequence of unions, all of which must match.
    pub(super) fn sequence_1(&mut self, group: &mut Group) -> Result<Option<Node>, QueryError> {
        let mut unions = Vec::new();
        loop {
            self.union_1(group, &mut unions)?;
            if self.ends_sequence() {
                return Ok(all_of(unions, |kind| self.node(kind)));
            }
        }
    }

    /// Parses `|`-separated operands and appends them to a sequence.
    fn union_1(&mut self, group: &mut Group, unions: &mut Vec<Node>) -> Result<(), QueryError> {
        let mut operands = Vec::new();
        loop {
            self.skip_ignored();
            group.operands += 1;
            operands.extend(self.signed_1(group)?);
            self.skip_ignored();
            if !self.reader.eat("|") {
                break;
            }
        }
        unions.extend(any_of(operands, |kind| self.node(kind)));
        Ok(())
    }

    /// Parses an operand. A leading `-` or `~` applies to everything up to the next `-` or `~`.
    pub(super) fn signed_1(&mut self, group: &mut Group) -> Result<Option<Node>, QueryError> {
        let Some(sign) = self.sign() else { return self.words_or_part(group) };
        let node = self.nested(|parser| {
            let mut parts = Vec::new();
            parser.union_1(group, &mut parts)?;
            while !parser.ends_sequence() && !parser.begins_sign() {
                parser.union_1(group, &mut parts)?;
            }
            Ok(all_of(parts, |kind| parser.node(kind)))
        })?;
        Ok(node.map(|node| self.node(sign(Box::new(node)))))
    }

    /// Parses consecutive words, or another kind of operand.
    fn words_or_part(&mut self, group: &mut Group) -> Result<Option<Node>, QueryError> {
        if !self.begins_plain_word() {
            return self.part(group);
        }
        let mut words = Vec::new();
        while self.begins_plain_word() {
            words.extend(self.word()?);
            self.skip_ignored();
        }
        let words = all_of(words, |kind| self.node(kind));
        self.attributes(words)
    }

    fn begins_sign(&self) -> bool {
        matches!(self.reader.peek(), Some(b'-' | b'~')) && !self.begins_number()
    }
}
