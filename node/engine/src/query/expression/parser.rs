//! The expression parser.
//!
//! ```text
//! binary  = unary (operator unary)*       `||`, then `&&`, comparisons, + -, * / %, ^ (tightest)
//! unary   = ("!" | "-" | "+") unary | operand
//! operand = number | text | NULL | @property | name "(" arguments ")" | "(" binary ")"
//! ```

use std::fmt;

use super::functions;
use super::tree::{Expression, Operator};
use super::value::Value;

/// Maximum expression length, in bytes.
const MAX_LEN: usize = 1 << 16;

/// Maximum nesting depth of parentheses, unary operators and function calls.
const MAX_DEPTH: usize = 100;

/// Maximum number of binary operators.
const MAX_OPERATORS: usize = 1000;

/// Operators and their precedence. Longer tokens precede their prefixes.
const OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 1, Operator::Or),
    ("&&", 2, Operator::And),
    ("==", 3, Operator::Equal),
    ("!=", 3, Operator::Unequal),
    ("<=", 3, Operator::LessOrEqual),
    (">=", 3, Operator::GreaterOrEqual),
    ("<", 3, Operator::Less),
    (">", 3, Operator::Greater),
    ("+", 4, Operator::Add),
    ("-", 4, Operator::Subtract),
    ("*", 5, Operator::Multiply),
    ("/", 5, Operator::Divide),
    ("%", 5, Operator::Modulo),
    ("^", 6, Operator::Power),
];

/// A parse error: its offset and what was expected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpressionError {
    at: usize,
    reason: String,
}

impl fmt::Display for ExpressionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Syntax error in the expression at offset {}: {}", self.at, self.reason)
    }
}

/// Parses an expression.
pub(crate) fn parse(text: &[u8]) -> Result<Expression, ExpressionError> {
    if text.len() > MAX_LEN {
        return Err(ExpressionError {
            at: MAX_LEN,
            reason: format!("it has more than {MAX_LEN} bytes"),
        });
    }
    let mut parser = Parser { text, at: 0, depth: 0, operators: 0 };
    let expression = parser.binary(0)?;
    match parser.peek() {
        None => Ok(expression),
        Some(_) => Err(parser.error("expected an operator or the end")),
    }
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    depth: usize,
    operators: usize,
}

impl Parser<'_> {
    /// Skips whitespace and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        while self.text.get(self.at).is_some_and(u8::is_ascii_whitespace) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        let found = self.text[self.at..].starts_with(token.as_bytes());
        if found {
            self.at += token.len();
        }
        found
    }

    fn error(&self, reason: impl Into<String>) -> ExpressionError {
        ExpressionError { at: self.at, reason: reason.into() }
    }

    /// Parses operands joined by operators of precedence `min` or higher.
    fn binary(&mut self, min: u8) -> Result<Expression, ExpressionError> {
        if self.depth >= MAX_DEPTH {
            return Err(
                self.error(format!("expressions may be nested {MAX_DEPTH} deep, not deeper"))
            );
        }
        self.depth += 1;
        let (first, mut rest) = (self.unary()?, Vec::new());
        while let Some((token, strength, operator)) = self.operator().filter(|row| row.1 >= min) {
            self.operators += 1;
            if self.operators > MAX_OPERATORS {
                return Err(
                    self.error(format!("an expression has at most {MAX_OPERATORS} operators"))
                );
            }
            self.at += token.len();
            // `^` is right-associative: 2^3^2 is 2^9.
            let right = self.binary(strength + u8::from(operator != Operator::Power))?;
            rest.push((operator, right));
        }
        self.depth -= 1;
        Ok(if rest.is_empty() { first } else { Expression::Chain(Box::new(first), rest) })
    }

    fn operator(&mut self) -> Option<(&'static str, u8, Operator)> {
        self.peek()?;
        let rest = &self.text[self.at..];
        OPERATORS.into_iter().find(|(token, ..)| rest.starts_with(token.as_bytes()))
    }

    /// Parses an operand with its prefix operators.
    fn unary(&mut self) -> Result<Expression, ExpressionError> {
        let mut signs = Vec::new();
        while let Some(sign @ (b'!' | b'-' | b'+')) = self.peek() {
            signs.push(sign);
            self.at += 1;
            if signs.len() > MAX_DEPTH {
                return Err(self.error("too many consecutive unary operators"));
            }
        }
        self.depth += signs.len();
        let mut operand = self.operand()?;
        self.depth -= signs.len();
        for sign in signs.into_iter().rev() {
            operand = match (sign, operand) {
                (b'!', operand) => Expression::Not(Box::new(operand)),
                (b'-', Expression::Literal(Value::Number(number))) => {
                    Expression::Literal(Value::Number(-number))
                }
                (b'-', operand) => Expression::Minus(Box::new(operand)),
                (_, operand) => operand,
            };
        }
        Ok(operand)
    }

    fn operand(&mut self) -> Result<Expression, ExpressionError> {
        match self.peek() {
            Some(b'(') => {
                self.at += 1;
                let inside = self.binary(0)?;
                if self.eat(")") { Ok(inside) } else { Err(self.error("expected `)`")) }
            }
            Some(b'@') => {
                self.at += 1;
                let name = self.name();
                if name.is_empty() {
                    return Err(self.error("expected the name of a property after `@`"));
                }
                Ok(Expression::Property(name))
            }
            Some(quote @ (b'"' | b'\'')) => self.quoted(quote),
            Some(b'0'..=b'9' | b'.') => self.number(),
            Some(byte) if is_name(byte) => self.named(),
            Some(_) => Err(self.error("expected a value, a @property or a function")),
            None => Err(self.error("the expression ends where a value was expected")),
        }
    }

    /// Parses a name. A backslash escapes any character.
    fn name(&mut self) -> Vec<u8> {
        let mut name = Vec::new();
        while let Some(&byte) = self.text.get(self.at) {
            match self.text.get(self.at + 1) {
                Some(&next) if byte == b'\\' => {
                    name.push(next);
                    self.at += 2;
                }
                _ if is_name(byte) || byte == b'.' => {
                    name.push(byte);
                    self.at += 1;
                }
                _ => break,
            }
        }
        name
    }

    /// Parses a quoted string. A backslash escapes punctuation.
    fn quoted(&mut self, quote: u8) -> Result<Expression, ExpressionError> {
        let begin = self.at;
        self.at += 1;
        let mut text = Vec::new();
        loop {
            let next = self.text.get(self.at + 1);
            match (self.text.get(self.at), next) {
                (None, _) => {
                    self.at = begin;
                    return Err(self.error("unterminated string"));
                }
                (Some(&byte), _) if byte == quote => {
                    self.at += 1;
                    return Ok(Expression::Literal(Value::Text(text)));
                }
                (Some(b'\\'), Some(&next)) if next.is_ascii_punctuation() => {
                    text.push(next);
                    self.at += 2;
                }
                (Some(&byte), _) => {
                    text.push(byte);
                    self.at += 1;
                }
            }
        }
    }

    fn number(&mut self) -> Result<Expression, ExpressionError> {
        let rest = &self.text[self.at..];
        let digits =
            |from: usize| rest[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let mut len = digits(0);
        if rest.get(len) == Some(&b'.') {
            len += 1 + digits(len + 1);
        }
        if let [b'e' | b'E', exponent @ ..] = &rest[len..] {
            let sign = usize::from(matches!(exponent, [b'+' | b'-', ..]));
            let exponent = digits((len + 1 + sign).min(rest.len()));
            len += if exponent > 0 { 1 + sign + exponent } else { 0 };
        }
        let number = std::str::from_utf8(&rest[..len]).ok().and_then(|number| number.parse().ok());
        let number = number.ok_or_else(|| self.error("expected a number"))?;
        self.at += len;
        Ok(Expression::Literal(Value::Number(number)))
    }

    /// Parses a function call or keyword literal.
    fn named(&mut self) -> Result<Expression, ExpressionError> {
        let at = self.at;
        let name = String::from_utf8_lossy(&self.name()).to_ascii_lowercase();
        if !self.eat("(") {
            return match name.as_str() {
                "inf" => Ok(Expression::Literal(Value::Number(f64::INFINITY))),
                "nan" => Ok(Expression::Literal(Value::Number(f64::NAN))),
                "null" => Ok(Expression::Literal(Value::Null)),
                _ => {
                    let reason = format!("write @{name} for a property, or \"{name}\" for a text");
                    Err(ExpressionError { at, reason })
                }
            };
        }
        let mut arguments = Vec::new();
        while !self.eat(")") {
            if !arguments.is_empty() && !self.eat(",") {
                return Err(self.error("expected `,` or `)` after the argument"));
            }
            arguments.push(self.binary(0)?);
        }
        functions::call(&name, arguments).map_err(|reason| ExpressionError { at, reason })
    }
}

fn is_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}
