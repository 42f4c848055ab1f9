//! Values of properties and of expressions.

/// Memory overhead per value in a row or list.
pub(crate) const VALUE_BYTES: u64 = 96;
/// Maximum length of a formatted number.
const NUMBER_BYTES_MAX: u64 = 24;

/// The value of a property or expression.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Value {
    /// A missing property or an undefined result.
    #[default]
    Null,
    /// A number. Booleans are 1 or 0.
    Number(f64),
    /// A byte string.
    Text(Vec<u8>),
    /// A list of values.
    List(Vec<Value>),
}

impl Value {
    /// Converts a boolean to the number 1 or 0.
    pub(super) fn from_bool(truth: bool) -> Self {
        Self::Number(f64::from(u8::from(truth)))
    }

    /// Whether the value is truthy: not 0, empty or null.
    pub(crate) fn is_truthy(&self) -> bool {
        match self {
            Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(values) => !values.is_empty(),
        }
    }

    /// Converts to a number. A string must parse entirely; an empty one is 0.
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) if text.is_empty() => Some(0.0),
            Self::Text(text) => std::str::from_utf8(text).ok()?.trim_ascii().parse().ok(),
            Self::Null | Self::List(_) => None,
        }
    }

    /// Returns the memory used by the string or list elements.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Null | Self::Number(_) => 0,
            Self::Text(text) => text.len() as u64,
            Self::List(values) => values.iter().map(|value| VALUE_BYTES + value.bytes()).sum(),
        }
    }

    /// Returns an upper bound on the printed length.
    pub(crate) fn printed_bytes(&self) -> u64 {
        match self {
            Self::Text(text) => text.len() as u64,
            // An element's printed form is smaller than its accounted size.
            other => NUMBER_BYTES_MAX + other.bytes(),
        }
    }

    /// Formats the value as FT.AGGREGATE does inside a string.
    pub(crate) fn print(&self) -> Vec<u8> {
        let mut text = Vec::new();
        self.print_to(&mut text);
        text
    }

    /// Appends the printed value.
    pub(crate) fn print_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.extend_from_slice(b"(null)"),
            Self::Number(number) => out.extend_from_slice(print_number(*number).as_bytes()),
            Self::Text(text) => out.extend_from_slice(text),
            Self::List(values) => {
                out.push(b'[');
                for (at, value) in values.iter().enumerate() {
                    out.extend_from_slice(if at > 0 { b", " } else { b"" });
                    value.print_to(out);
                }
                out.push(b']');
            }
        }
    }
}

/// Formats a number for search replies: integers in full, others like `%.12g`.
pub(crate) fn print_number(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    // This prints -0 as 0, too.
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return format!("{}", number as i64);
    }
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    let rounded = format!("{number:.11e}");
    let (digits, exponent) = rounded.split_once('e').unwrap_or((&rounded, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (-4..12).contains(&exponent) {
        let decimals = usize::try_from(11 - exponent).unwrap_or(0);
        return trim(&format!("{number:.decimals$}")).to_owned();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trim(digits), exponent.abs())
}

/// Strips trailing zeros from the fraction.
fn trim(number: &str) -> &str {
    if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { number }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_twelve_digits() {
        let rows = [
            (0.666_666_626_93, "0.66666662693"),
            (-2.384_185_791_02e-7, "-2.38418579102e-07"),
            (5.0, "5"),
            (-0.0, "0"),
            (0.1, "0.1"),
            (1.0 / 3.0, "0.333333333333"),
            (1_795_230_204_501_237.0, "1795230204501237"),
            (1_795_230_202_234.420_7, "1.79523020223e+12"),
            (0.000_123_456_789_012_345, "0.000123456789012"),
            (6_373_878_785_249_699_840.0, "6373878785249699840"),
            (1e300, "1e+300"),
            (999_999_999_999.9, "1e+12"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (-f64::NAN, "nan"),
        ];
        for (number, wanted) in rows {
            assert_eq!(print_number(number), wanted);
        }
    }
}
