//! Evaluates expressions.

use std::cmp::Ordering;

use super::tree::{Expression, Operator};
use super::value::Value;

/// The row for which an expression is evaluated.
pub(crate) trait Row {
    /// The value of a property; `Null` if the row has none of this name.
    fn value(&self, name: &[u8]) -> Value;
}

impl Expression {
    /// The value of the expression for a row.
    pub(crate) fn evaluate(&self, row: &dyn Row) -> Value {
        match self {
            Self::Literal(value) => value.clone(),
            Self::Property(name) => row.value(name),
            Self::Not(operand) => Value::truth(!operand.evaluate(row).holds()),
            Self::Minus(operand) => {
                operand.evaluate(row).number().map_or(Value::Null, |number| Value::Number(-number))
            }
            Self::Binary(Operator::Or, operands) => {
                Value::truth(operands.iter().any(|operand| operand.evaluate(row).holds()))
            }
            Self::Binary(Operator::And, operands) => {
                Value::truth(operands.iter().all(|operand| operand.evaluate(row).holds()))
            }
            Self::Binary(operator, operands) => {
                let [left, right] = operands.as_ref();
                binary(*operator, &left.evaluate(row), &right.evaluate(row))
            }
            Self::Case(parts) => {
                let [condition, then, otherwise] = parts.as_ref();
                let chosen = if condition.evaluate(row).holds() { then } else { otherwise };
                chosen.evaluate(row)
            }
            Self::Call(function, arguments) => {
                let values: Vec<_> =
                    arguments.iter().map(|argument| argument.evaluate(row)).collect();
                (function.call)(&values)
            }
        }
    }
}

fn binary(operator: Operator, left: &Value, right: &Value) -> Value {
    let compare = |holds: fn(Ordering) -> bool| match compare(left, right) {
        Comparison::Order(order) => Value::truth(order.is_some_and(holds)),
        Comparison::Foreign => Value::Null,
    };
    match operator {
        Operator::Equal => equal(left, right).map_or(Value::Null, Value::truth),
        Operator::Unequal => equal(left, right).map_or(Value::Null, |equal| Value::truth(!equal)),
        Operator::Less => compare(Ordering::is_lt),
        Operator::LessOrEqual => compare(Ordering::is_le),
        Operator::Greater => compare(Ordering::is_gt),
        Operator::GreaterOrEqual => compare(Ordering::is_ge),
        _ => match (left.number(), right.number()) {
            (Some(left), Some(right)) => Value::Number(arithmetic(operator, left, right)),
            _ => Value::Null,
        },
    }
}

fn arithmetic(operator: Operator, left: f64, right: f64) -> f64 {
    match operator {
        Operator::Add => left + right,
        Operator::Subtract => left - right,
        Operator::Multiply => left * right,
        // Nothing can be divided by 0 here, not even into infinity.
        Operator::Divide | Operator::Modulo if right == 0.0 => f64::NAN,
        Operator::Divide => left / right,
        Operator::Modulo => left % right,
        Operator::Power => libm::pow(left, right),
        _ => f64::NAN,
    }
}

/// How two values stand to each other.
enum Comparison {
    /// In this order; `None` where one is no number (NaN).
    Order(Option<Ordering>),
    /// They cannot be compared.
    Foreign,
}

/// Two texts compare by their bytes, all else as numbers.
fn compare(left: &Value, right: &Value) -> Comparison {
    if let (Value::Text(left), Value::Text(right)) = (left, right) {
        return Comparison::Order(Some(left.cmp(right)));
    }
    match (left.number(), right.number()) {
        (Some(left), Some(right)) => Comparison::Order(left.partial_cmp(&right)),
        _ => Comparison::Foreign,
    }
}

/// Whether two values are equal; `None` if one of them is nothing.
fn equal(left: &Value, right: &Value) -> Option<bool> {
    if matches!((left, right), (Value::Null, _) | (_, Value::Null)) {
        return None;
    }
    Some(match compare(left, right) {
        Comparison::Order(order) => order == Some(Ordering::Equal),
        // A number is never equal to a text that is none.
        Comparison::Foreign => left == right,
    })
}
