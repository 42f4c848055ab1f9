//! The FILTER of VSIM: a condition on the members of a JSON object, such as `.year > 1980 and "tea" in .tags`.
//!
//! Its operators and conversions are those of Redis's vector sets, and differ from those of FT.AGGREGATE.

mod column_scan;
mod member_scan;

use std::borrow::Cow;
use std::cell::Cell;

use super::budget::Budget;
use crate::base::failure::{Failure, Outcome};
use crate::values::json::{self, Document, JsonType};
use crate::values::module::attribute::{Value, is_name_byte, number};

const TEXT_BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 100;
/// Precedence of `**`, the only right-associative operator.
const POWER: u8 = 5;

#[derive(Clone, Copy)]
enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
    In,
    Add,
    Subtract,
    Power,
    Multiply,
    Divide,
    Remainder,
}

/// Operators and their precedence. Longer tokens precede their prefixes.
const OPERATORS: [(&[&str], u8, Operator); 15] = [
    (&["or", "||"], 0, Operator::Or),
    (&["and", "&&"], 1, Operator::And),
    (&["=="], 2, Operator::Equal),
    (&["!="], 2, Operator::NotEqual),
    (&["<="], 2, Operator::LessOrEqual),
    (&[">="], 2, Operator::GreaterOrEqual),
    (&["<"], 2, Operator::Less),
    (&[">"], 2, Operator::Greater),
    (&["in"], 2, Operator::In),
    (&["+"], 3, Operator::Add),
    (&["-"], 3, Operator::Subtract),
    (&["**"], POWER, Operator::Power),
    (&["*"], 4, Operator::Multiply),
    (&["/"], 4, Operator::Divide),
    (&["%"], 4, Operator::Remainder),
];

impl Operator {
    fn apply(self, a: &Value<'_>, b: &Value<'_>) -> f64 {
        match self {
            Operator::Or => (a.holds() || b.holds()).into(),
            Operator::And => (a.holds() && b.holds()).into(),
            Operator::Equal => a.equals(b).into(),
            Operator::NotEqual => (!a.equals(b)).into(),
            Operator::LessOrEqual => (a.number() <= b.number()).into(),
            Operator::GreaterOrEqual => (a.number() >= b.number()).into(),
            Operator::Less => (a.number() < b.number()).into(),
            Operator::Greater => (a.number() > b.number()).into(),
            Operator::In => b.contains(a).into(),
            Operator::Add => a.number() + b.number(),
            Operator::Subtract => a.number() - b.number(),
            Operator::Power => libm::pow(a.number(), b.number()),
            Operator::Multiply => a.number() * b.number(),
            Operator::Divide => a.number() / b.number(),
            Operator::Remainder => a.number() % b.number(),
        }
    }
}

enum Term<'a> {
    Literal(Value<'a>),
    Member(&'a [u8]),
    Not(Box<Term<'a>>),
    /// Operators applied left to right.
    Chain(Box<Term<'a>>, Vec<(Operator, Term<'a>)>),
}

impl Term<'_> {
    /// Counts the operands, including the items of lists.
    fn operands(&self) -> u64 {
        match self {
            Term::Literal(Value::List(items)) => items.len().max(1) as u64,
            Term::Literal(_) | Term::Member(_) => 1,
            Term::Not(term) => 1 + term.operands(),
            Term::Chain(first, rest) => {
                rest.iter().fold(first.operands(), |sum, it| sum + it.1.operands())
            }
        }
    }

    /// Returns None if any referenced member is missing, even one in an `or` that is already true.
    fn value<'v>(
        &'v self,
        member: &impl Fn(&[u8]) -> Option<Value<'v>>,
    ) -> Option<Cow<'v, Value<'v>>> {
        Some(Cow::Owned(match self {
            Term::Literal(value) => return Some(Cow::Borrowed(value)),
            Term::Member(name) => member(name)?,
            Term::Not(term) => Value::Number((!term.value(member)?.holds()).into()),
            Term::Chain(first, rest) => {
                return rest.iter().try_fold(first.value(member)?, |left, (operator, right)| {
                    Some(Cow::Owned(Value::Number(operator.apply(&left, &*right.value(member)?))))
                });
            }
        }))
    }
}

/// A parsed filter.
pub(crate) struct Condition<'a> {
    root: Term<'a>,
    text_bytes: u64,
    members: u64,
    pub(crate) operands: u64,
}

impl<'a> Condition<'a> {
    pub(crate) fn parse(text: &'a [u8]) -> Outcome<Condition<'a>> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Failure::reply("ERR a FILTER expression is limited to 1 MiB"));
        }
        let mut parser = Parser { rest: text, members: 0 };
        let root = parser.chain(0, 0).filter(|_| parser.rest.is_empty()).ok_or_else(|| {
            let near = parser.rest[..parser.rest.len().min(64)].escape_ascii();
            Failure::text(format!("ERR syntax error in FILTER expression near: {near}"))
        })?;
        Ok(Condition {
            operands: root.operands(),
            root,
            text_bytes: text.len() as u64,
            members: parser.members,
        })
    }

    /// Evaluates the filter. Attributes that are not a JSON object have no members.
    pub(crate) fn holds(&self, attributes: &[u8], budget: &mut Budget) -> Outcome<bool> {
        budget.read(self.text_bytes + (self.members + 4) * attributes.len() as u64)?;
        Ok(!self.rules_out(attributes) && self.holds_when_parsed(attributes)?)
    }

    /// Whether a scan of the text shows that the filter fails. It fails for invalid JSON anyway, so
    /// the scan need not validate.
    fn rules_out(&self, attributes: &[u8]) -> bool {
        let is_unsure = Cell::new(false);
        let member = |name: &[u8]| {
            let found = member_scan::find(attributes, name);
            is_unsure.set(found.is_none());
            found.flatten()
        };
        self.root.value(&member).map_or(!is_unsure.get(), |value| !value.holds())
    }

    fn holds_when_parsed(&self, attributes: &[u8]) -> Outcome<bool> {
        let parsed = json::parse(attributes, None).ok();
        let document = parsed.as_ref().map(|parsed| Document::of(&parsed.bytes));
        let object = document.as_ref().map(Document::root).transpose()?;
        let object = object.as_ref().filter(|it| it.kind() == JsonType::Object);
        let value = self.root.value(&|name| {
            Value::of(&object?.entries().map_while(Result::ok).find(|it| *it.0 == *name)?.1)
        });
        Ok(value.is_some_and(|value| value.holds()))
    }
}

struct Parser<'a> {
    rest: &'a [u8],
    members: u64,
}

impl<'a> Parser<'a> {
    /// Skips whitespace, then consumes `token` if present.
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, mut belongs: impl FnMut(u8) -> bool) -> &'a [u8] {
        let len = self.rest.iter().take_while(|byte| belongs(**byte)).count();
        self.rest.split_off(..len).unwrap_or_default()
    }

    /// Parses operands joined by operators of precedence `min` or higher.
    fn chain(&mut self, min: u8, depth: usize) -> Option<Term<'a>> {
        let (first, mut rest) = (self.operand(depth)?, Vec::new());
        while let Some((_, strength, operator)) =
            OPERATORS.iter().find(|it| it.1 >= min && it.0.iter().any(|token| self.eat(token)))
        {
            rest.push((*operator, self.chain((strength + 1).min(POWER), depth + 1)?));
        }
        Some(if rest.is_empty() { first } else { Term::Chain(Box::new(first), rest) })
    }

    fn operand(&mut self, depth: usize) -> Option<Term<'a>> {
        if depth > DEPTH_MAX {
            None
        } else if self.eat("!") || self.eat("not") {
            Some(Term::Not(Box::new(self.operand(depth + 1)?)))
        } else if self.eat("(") {
            self.chain(0, depth + 1).filter(|_| self.eat(")"))
        } else if self.eat(".") {
            self.members += 1;
            let name = self.take_while(is_name_byte);
            (!name.is_empty()).then_some(Term::Member(name))
        } else if self.eat("[") {
            let mut values = Vec::new();
            while !self.eat("]") {
                values
                    .push(self.scalar().filter(|_| self.eat(",") || self.rest.starts_with(b"]"))?);
            }
            Some(Term::Literal(Value::List(values)))
        } else {
            self.scalar().map(Term::Literal)
        }
    }

    fn scalar(&mut self) -> Option<Value<'a>> {
        if self.eat("null") {
            return Some(Value::Null);
        }
        if let Some(quote) = ["'", "\""].into_iter().find(|quote| self.eat(quote)) {
            // A backslash escapes a quote and is kept in the string.
            let mut is_escaped = false;
            let text = self.take_while(|byte| {
                let belongs = is_escaped || [byte] != quote.as_bytes();
                is_escaped = !is_escaped && byte == b'\\';
                belongs
            });
            return self.eat(quote).then_some(Value::Text(text.into()));
        }
        let sign = if self.eat("-") { -1.0 } else { 1.0 };
        let digits = self.take_while(|byte| byte.is_ascii_digit() || b".eE".contains(&byte));
        Some(Value::Number(sign * number(digits)?))
    }
}
