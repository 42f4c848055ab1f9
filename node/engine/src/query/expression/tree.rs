//! The syntax tree of an expression.

use super::functions::Function;
use super::value::Value;

/// An expression.
#[derive(Clone, Debug)]
pub(crate) enum Expression {
    /// A number, string or NULL.
    Literal(Value),
    /// `@name`: a property of the row.
    Property(Vec<u8>),
    /// `!a`.
    Not(Box<Expression>),
    /// `-a`.
    Minus(Box<Expression>),
    /// Binary operators applied left to right, as in `a + b - c`.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
    /// `case(condition, then, otherwise)`: only the selected branch is evaluated.
    Case(Box<[Expression; 3]>),
    /// A function call, already checked for arity.
    Call(&'static Function, Vec<Expression>),
}

/// A binary operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    Or,
    And,
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
}

impl Expression {
    /// Calls `visit` for each property reference, including duplicates. These properties must be
    /// loaded before evaluation.
    pub(crate) fn properties<'a>(&'a self, visit: &mut impl FnMut(&'a [u8])) {
        self.walk(&mut |part| {
            if let Self::Property(name) = part {
                visit(name);
            }
        });
    }

    /// Whether the expression calls the function `name`.
    pub(crate) fn calls(&self, name: &str) -> bool {
        let mut is_called = false;
        self.walk(&mut |part| is_called |= matches!(part, Self::Call(it, _) if it.name == name));
        is_called
    }

    fn walk<'a>(&'a self, visit: &mut impl FnMut(&'a Expression)) {
        visit(self);
        match self {
            Self::Literal(_) | Self::Property(_) => {}
            Self::Not(operand) | Self::Minus(operand) => operand.walk(visit),
            Self::Chain(first, rest) => {
                first.walk(visit);
                rest.iter().for_each(|(_, operand)| operand.walk(visit));
            }
            Self::Case(parts) => parts.iter().for_each(|part| part.walk(visit)),
            Self::Call(_, arguments) => arguments.iter().for_each(|argument| argument.walk(visit)),
        }
    }
}
