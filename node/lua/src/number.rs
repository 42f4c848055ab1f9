//! C-compatible number formatting and parsing.

use cairn_protocol::number::{IntText, parse_f64};

/// Appends `value` formatted like `printf("%.*g")`, with `digits` from 1 to 17.
pub(super) fn push_general(out: &mut Vec<u8>, value: f64, digits: usize) {
    if value.trunc() == value && value.abs() < 10_f64.powi(digits as i32) {
        if value == 0.0 && value.is_sign_negative() {
            out.push(b'-');
        }
        return out.extend_from_slice(IntText::signed(value as i64).as_bytes());
    }
    if !value.is_finite() {
        let text: &[u8] = if value.is_nan() { b"nan" } else { b"inf" };
        if value.is_sign_negative() {
            out.push(b'-');
        }
        return out.extend_from_slice(text);
    }
    // std rounds to nearest, ties to even, as C does.
    let text = format!("{:.*e}", digits - 1, value);
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (-4..digits as i32).contains(&exponent) {
        let after_point = (digits as i32 - 1 - exponent) as usize;
        return out.extend_from_slice(trimmed(&format!("{value:.after_point$}")).as_bytes());
    }
    out.extend_from_slice(trimmed(mantissa).as_bytes());
    let sign = if exponent < 0 { '-' } else { '+' };
    out.extend_from_slice(format!("e{sign}{:02}", exponent.abs()).as_bytes());
}

/// Strips trailing zeros from a fraction.
fn trimmed(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// Parses a leading number like `strtod`. Returns it and the number of bytes consumed.
pub(super) fn scan(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let negative = text.first() == Some(&b'-');
    let signed = |value: f64| if negative { -value } else { value };
    let rest = &text[sign..];
    let starts =
        |word: &[u8]| rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    if starts(b"infinity") {
        return Some((signed(f64::INFINITY), sign + 8));
    }
    if starts(b"inf") {
        return Some((signed(f64::INFINITY), sign + 3));
    }
    if starts(b"nan") {
        let payload = rest.get(3) == Some(&b'(');
        let is_word = |b: &&u8| b.is_ascii_alphanumeric() || **b == b'_';
        let word = rest.get(4..).map_or(0, |rest| rest.iter().take_while(is_word).count());
        let closed = payload && rest.get(4 + word) == Some(&b')');
        return Some((signed(f64::NAN), sign + if closed { 5 + word } else { 3 }));
    }
    if starts(b"0x")
        && let Some((value, len)) = scan_hexadecimal(&rest[2..])
    {
        return Some((signed(value), sign + 2 + len));
    }
    let digits = |from: usize| {
        rest.get(from..).unwrap_or_default().iter().take_while(|b| b.is_ascii_digit()).count()
    };
    let whole = digits(0);
    let mut end = whole;
    let mut fraction = 0;
    if rest.get(whole) == Some(&b'.') {
        fraction = digits(whole + 1);
        end = whole + 1 + fraction;
    }
    if whole + fraction == 0 {
        return None;
    }
    if matches!(rest.get(end), Some(b'e' | b'E')) {
        let exponent = end + 1 + usize::from(matches!(rest.get(end + 1), Some(b'+' | b'-')));
        let len = digits(exponent);
        if len > 0 {
            end = exponent + len;
        }
    }
    let number = std::str::from_utf8(&rest[..end]).ok()?;
    Some((signed(number.parse().ok()?), sign + end))
}

/// Parses a hexadecimal float after its `0x`: digits, with an optional fraction and binary
/// exponent.
fn scan_hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let digits = text.iter().take_while(|b| b.is_ascii_hexdigit()).count();
    let mut end = digits;
    if text.get(end) == Some(&b'.') {
        end += 1 + text[end + 1..].iter().take_while(|b| b.is_ascii_hexdigit()).count();
    }
    if end == 0 || text[..end] == *b"." {
        return None;
    }
    if matches!(text.get(end), Some(b'p' | b'P')) {
        let exponent = end + 1 + usize::from(matches!(text.get(end + 1), Some(b'+' | b'-')));
        let len = text.get(exponent..).unwrap_or_default().iter();
        let len = len.take_while(|b| b.is_ascii_digit()).count();
        if len > 0 {
            end = exponent + len;
        }
    }
    Some((parse_f64(&[b"0x", &text[..end]].concat())?, end))
}
