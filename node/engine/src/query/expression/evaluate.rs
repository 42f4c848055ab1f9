//! Evaluates expressions. Properties and literals are borrowed, and each function is charged before it is called.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::functions::Function;
use super::tree::{Expression, Operator};
use super::value::Value;
use crate::base::failure::Outcome;
use crate::query::budget::Budget;

/// The row for which an expression is evaluated.
pub(crate) trait Row {
    /// Returns a property's value, or `Null` if the row lacks it.
    fn value(&self, name: &[u8], budget: &mut Budget) -> Outcome<Cow<'_, Value>>;
}

impl Expression {
    /// Evaluates the expression for a row. An owned result stays charged to the budget.
    pub(crate) fn evaluate<'a>(
        &'a self,
        row: &'a dyn Row,
        budget: &mut Budget,
    ) -> Outcome<Cow<'a, Value>> {
        budget.step(1)?;
        let before = budget.reserved_bytes();
        let made = match self {
            Self::Literal(value) => return Ok(Cow::Borrowed(value)),
            Self::Property(name) => return row.value(name, budget),
            Self::Case(parts) => {
                let [condition, then, otherwise] = parts.as_ref();
                let chosen = if condition.holds(row, budget)? { then } else { otherwise };
                return chosen.evaluate(row, budget);
            }
            Self::Not(operand) => Value::from_bool(!operand.holds(row, budget)?),
            Self::Minus(operand) => {
                let number = operand.read(row, budget)?.number();
                number.map_or(Value::Null, |number| Value::Number(-number))
            }
            Self::Chain(first, rest) => chain(first, rest, row, budget)?,
            Self::Call(function, arguments) => call(function, arguments, row, budget)?,
        };
        budget.release_to(before + made.bytes());
        Ok(Cow::Owned(made))
    }

    /// Evaluates the expression as a condition on `row`.
    pub(crate) fn holds(&self, row: &dyn Row, budget: &mut Budget) -> Outcome<bool> {
        let before = budget.reserved_bytes();
        let holds = self.evaluate(row, budget)?.is_truthy();
        budget.release_to(before);
        Ok(holds)
    }

    /// Evaluates an operand and charges for reading all of it.
    fn read<'a>(&'a self, row: &'a dyn Row, budget: &mut Budget) -> Outcome<Cow<'a, Value>> {
        let value = self.evaluate(row, budget)?;
        budget.read(value.bytes())?;
        Ok(value)
    }
}

fn chain(
    first: &Expression,
    rest: &[(Operator, Expression)],
    row: &dyn Row,
    budget: &mut Budget,
) -> Outcome<Value> {
    let before = budget.reserved_bytes();
    let mut left = first.read(row, budget)?;
    for (operator, right) in rest {
        budget.step(1)?;
        left = Cow::Owned(match operator {
            Operator::Or => Value::from_bool(left.is_truthy() || right.holds(row, budget)?),
            Operator::And => Value::from_bool(left.is_truthy() && right.holds(row, budget)?),
            _ => {
                let right = right.read(row, budget)?;
                binary(*operator, &left, &right)
            }
        });
        budget.release_to(before);
    }
    Ok(left.into_owned())
}

fn call(
    function: &Function,
    arguments: &[Expression],
    row: &dyn Row,
    budget: &mut Budget,
) -> Outcome<Value> {
    let values = arguments.iter().map(|argument| argument.read(row, budget));
    let values = values.collect::<Outcome<Vec<_>>>()?;
    let values: Vec<&Value> = values.iter().map(Cow::as_ref).collect();
    let cost = (function.cost)(&values);
    budget.reserve(cost.bytes)?;
    budget.step(cost.steps)?;
    Ok((function.call)(&values))
}

fn binary(operator: Operator, left: &Value, right: &Value) -> Value {
    let compare = |holds: fn(Ordering) -> bool| match compare(left, right) {
        Comparison::Order(order) => Value::from_bool(order.is_some_and(holds)),
        Comparison::Incomparable => Value::Null,
    };
    match operator {
        Operator::Equal => equal(left, right).map_or(Value::Null, Value::from_bool),
        Operator::Unequal => {
            equal(left, right).map_or(Value::Null, |equal| Value::from_bool(!equal))
        }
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
        // The sign of a computed NaN differs between CPUs and would affect sorting.
        Operator::Divide if left == 0.0 && right == 0.0 => f64::NAN,
        Operator::Modulo if right == 0.0 => f64::NAN,
        Operator::Divide => left / right,
        Operator::Modulo => left % right,
        Operator::Power => libm::pow(left, right),
        _ => f64::NAN,
    }
}

/// The result of comparing two values.
enum Comparison {
    /// Their order; `None` if either is NaN.
    Order(Option<Ordering>),
    /// The operands are not comparable.
    Incomparable,
}

/// Compares two strings bytewise, and any other values numerically.
fn compare(left: &Value, right: &Value) -> Comparison {
    if let (Value::Text(left), Value::Text(right)) = (left, right) {
        return Comparison::Order(Some(left.cmp(right)));
    }
    match (left.number(), right.number()) {
        (Some(left), Some(right)) => Comparison::Order(left.partial_cmp(&right)),
        _ => Comparison::Incomparable,
    }
}

/// Whether two values are equal; `None` if either is null.
fn equal(left: &Value, right: &Value) -> Option<bool> {
    if matches!((left, right), (Value::Null, _) | (_, Value::Null)) {
        return None;
    }
    Some(match compare(left, right) {
        Comparison::Order(order) => order == Some(Ordering::Equal),
        // A number never equals a non-numeric string.
        Comparison::Incomparable => left == right,
    })
}
