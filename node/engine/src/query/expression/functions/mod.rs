//! Built-in functions for expressions.

mod geo;
mod numbers;
mod strings;
mod times;

use std::ops::RangeInclusive;

use super::tree::Expression;
use super::value::Value;

/// A pure function.
#[derive(Debug)]
pub(crate) struct Function {
    pub(super) name: &'static str,
    /// The allowed number of arguments.
    arguments: RangeInclusive<usize>,
    /// Evaluates the function. The argument count has already been checked.
    pub(super) call: fn(&[&Value]) -> Value,
    /// Returns a call's cost without allocating.
    pub(super) cost: fn(&[&Value]) -> Cost,
}

/// An upper bound on a call's cost, beyond reading its arguments once.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    /// Size of the result.
    pub(super) bytes: u64,
    /// Number of steps to charge to the budget.
    pub(super) steps: u64,
}

impl Function {
    /// Sets the cost. Required for functions that build or scan a string or list.
    const fn with_cost(mut self, cost: fn(&[&Value]) -> Cost) -> Function {
        self.cost = cost;
        self
    }
}

const fn function(
    name: &'static str,
    arguments: RangeInclusive<usize>,
    call: fn(&[&Value]) -> Value,
) -> Function {
    Function { name, arguments, call, cost: |_| Cost::default() }
}

static FUNCTIONS: [Function; 33] = [
    function("exists", 1..=1, |values| Value::from_bool(*values[0] != Value::Null)),
    function("abs", 1..=1, |values| numbers::of_one(values, f64::abs)),
    function("ceil", 1..=1, |values| numbers::of_one(values, f64::ceil)),
    function("floor", 1..=1, |values| numbers::of_one(values, f64::floor)),
    function("sqrt", 1..=1, |values| numbers::of_one(values, f64::sqrt)),
    function("exp", 1..=1, |values| numbers::of_one(values, libm::exp)),
    function("log", 1..=1, |values| numbers::of_one(values, libm::log)),
    function("log2", 1..=1, |values| numbers::of_one(values, libm::log2)),
    function("pow", 2..=2, numbers::pow),
    function("min", 1..=usize::MAX, |values| numbers::best(values, f64::min)),
    function("max", 1..=usize::MAX, |values| numbers::best(values, f64::max)),
    function("to_number", 1..=1, |values| values[0].number().map_or(Value::Null, Value::Number)),
    function("to_str", 1..=1, |values| Value::Text(values[0].print()))
        .with_cost(strings::cost_of_printing),
    function("lower", 1..=1, strings::lower).with_cost(strings::cost_of_case),
    function("upper", 1..=1, strings::upper).with_cost(strings::cost_of_case),
    function("strlen", 1..=1, strings::strlen),
    function("substr", 3..=3, strings::substr).with_cost(strings::cost_of_substr),
    function("startswith", 2..=2, strings::startswith),
    function("contains", 2..=2, strings::contains).with_cost(strings::cost_of_contains),
    function("format", 1..=usize::MAX, strings::format).with_cost(strings::cost_of_printing),
    function("split", 1..=3, strings::split).with_cost(strings::cost_of_split),
    function("timefmt", 1..=2, times::timefmt).with_cost(times::cost_of_timefmt),
    function("parsetime", 2..=2, times::parsetime).with_cost(times::cost_of_parsetime),
    function("minute", 1..=1, |values| times::of_moment(values, |moment| moment.round(60))),
    function("hour", 1..=1, |values| times::of_moment(values, |moment| moment.round(3600))),
    function("day", 1..=1, |values| times::of_moment(values, |moment| moment.round(86_400))),
    function("month", 1..=1, |values| times::of_moment(values, |moment| moment.month_begin())),
    function("dayofweek", 1..=1, |values| times::of_moment(values, |moment| moment.weekday())),
    function("dayofmonth", 1..=1, |values| times::of_moment(values, |moment| moment.day)),
    function("dayofyear", 1..=1, |values| times::of_moment(values, |moment| moment.yearday())),
    function("monthofyear", 1..=1, |values| times::of_moment(values, |moment| moment.month - 1)),
    function("year", 1..=1, |values| times::of_moment(values, |moment| moment.year)),
    function("geodistance", 2..=4, geo::distance),
];

/// Builds a call from a lowercase function name, checking its arity.
pub(super) fn call(name: &str, arguments: Vec<Expression>) -> Result<Expression, String> {
    let count = arguments.len();
    if name == "case" {
        let parts: Result<Box<[Expression; 3]>, _> = arguments.into_boxed_slice().try_into();
        return parts.map(Expression::Case).map_err(|_| wrong_count(name, &(3..=3), count));
    }
    let function = FUNCTIONS.iter().find(|function| function.name == name);
    let function = function.ok_or_else(|| format!("there is no function `{name}`"))?;
    if !function.arguments.contains(&count) {
        return Err(wrong_count(name, &function.arguments, count));
    }
    Ok(Expression::Call(function, arguments))
}

fn wrong_count(name: &str, wanted: &RangeInclusive<usize>, count: usize) -> String {
    let (min, max) = (wanted.start(), wanted.end());
    let wanted = match *max {
        usize::MAX => format!("at least {min}"),
        _ if min == max => format!("{min}"),
        _ => format!("{min} to {max}"),
    };
    format!("`{name}` takes {wanted} arguments, not {count}")
}
