//! Software emulation of the x87 extended float, Redis's `long double`.
//!
//! `INCRBYFLOAT` parses, adds and prints with a 64-bit mantissa. Other architectures lack this
//! type, and libc can differ between replicas, so all three steps use integer arithmetic. The
//! output is identical everywhere, and matches Redis on x86-64.

use std::cmp::Ordering;

/// Exponent of the least significant bit of denormal numbers.
const EXPONENT_MIN: i32 = -16445;
/// Every finite number is below two to this power.
const MAGNITUDE_MAX: i32 = 16384;
/// Digits kept after the point: `LD_STR_HUMAN` prints `%.17Lf` and drops trailing zeros.
const FRACTION_DIGITS: usize = 17;
const FRACTION_SCALE: u128 = 100_000_000_000_000_000;
/// Decimal exponents beyond these overflow to infinity or round to zero whatever the digits.
const DECIMAL_MAGNITUDE_MAX: i64 = 4940;
const DECIMAL_MAGNITUDE_MIN: i64 = -4960;

/// A finite or infinite 80-bit float. Operations that would produce NaN fail instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LongDouble {
    /// `mantissa * 2^exponent`; the mantissa need not be normalised.
    Finite { negative: bool, mantissa: u64, exponent: i32 },
    /// Parsed from `inf`. Arithmetic never produces it.
    Infinite { negative: bool },
}

impl LongDouble {
    /// Maximum input length. Redis copies the text and a terminating NUL into a 5 KiB buffer.
    pub(crate) const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;

    /// The greatest finite number.
    pub(crate) const MAX: LongDouble =
        LongDouble::Finite { negative: false, mantissa: u64::MAX, exponent: MAGNITUDE_MAX - 64 };

    pub(crate) fn from_i64(value: i64) -> LongDouble {
        LongDouble::Finite { negative: value < 0, mantissa: value.unsigned_abs(), exponent: 0 }
    }

    /// Converts exactly. NaN becomes infinite.
    pub(crate) fn from_f64(value: f64) -> LongDouble {
        let (negative, bits) = (value.is_sign_negative(), value.to_bits());
        if !value.is_finite() {
            return LongDouble::Infinite { negative };
        }
        let (exponent, fraction) = ((bits >> 52 & 0x7ff) as i32, bits & ((1 << 52) - 1));
        // Denormals have no implicit leading one, and share the smallest normal exponent.
        let leading = u64::from(exponent != 0) << 52;
        let exponent = exponent.max(1) - 1075;
        LongDouble::Finite { negative, mantissa: leading | fraction, exponent }
    }

    /// Parses the whole text like `strtold`, rounding to nearest even.
    ///
    /// Like Redis's `string2ld`, returns `None` for invalid input, NaN, overflow and underflow to
    /// zero.
    pub(crate) fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() > Self::TEXT_BYTES_MAX {
            return None;
        }
        let (negative, rest) = match text.first()? {
            b'-' => (true, &text[1..]),
            b'+' => (false, &text[1..]),
            _ => (false, text),
        };
        if rest.eq_ignore_ascii_case(b"inf") || rest.eq_ignore_ascii_case(b"infinity") {
            return Some(LongDouble::Infinite { negative });
        }
        match rest {
            [b'0', b'x' | b'X', hex @ ..] => parse_hex(negative, hex),
            _ => parse_decimal(negative, rest),
        }
    }

    /// Returns the rounded sum, or `None` if it is infinite or NaN.
    pub(crate) fn add(self, other: LongDouble) -> Option<LongDouble> {
        let (LongDouble::Finite { .. }, LongDouble::Finite { .. }) = (self, other) else {
            return None;
        };
        let (a, b) = (self.normalised(), other.normalised());
        if b.0 == 0 {
            return Some(self);
        }
        if a.0 == 0 {
            return Some(other);
        }
        let (high, low) =
            if a.1 >= b.1 { ((a, self), (b, other)) } else { ((b, other), (a, self)) };
        add_aligned(high.0, high.1.is_negative(), low.0, low.1.is_negative())
    }

    /// Formats like Redis's `LD_STR_HUMAN`: at most 17 decimal places, no trailing zeros and no
    /// `-0`.
    pub(crate) fn to_human(self) -> Vec<u8> {
        let LongDouble::Finite { negative, mantissa, exponent } = self else {
            return if self.is_negative() { b"-inf".to_vec() } else { b"inf".to_vec() };
        };
        let (whole, fraction) = split_at_point(mantissa, exponent);
        let mut out = Vec::with_capacity(whole.bits() as usize / 3 + FRACTION_DIGITS + 3);
        if negative && !(whole.is_zero() && fraction == 0) {
            out.push(b'-');
        }
        whole.write_decimal(&mut out);
        write_fraction(fraction, &mut out);
        out
    }

    pub(crate) fn negated(self) -> LongDouble {
        match self {
            LongDouble::Finite { negative, mantissa, exponent } => {
                LongDouble::Finite { negative: !negative, mantissa, exponent }
            }
            LongDouble::Infinite { negative } => LongDouble::Infinite { negative: !negative },
        }
    }

    /// Compares two numbers. Positive and negative zero are equal.
    pub(crate) fn compare(self, other: LongDouble) -> Ordering {
        // Compare by sign, then by normalized exponent, then by mantissa.
        let size = |number: LongDouble| match number {
            LongDouble::Infinite { .. } => (i32::MAX, u64::MAX),
            finite => match finite.normalised() {
                (0, _) => (i32::MIN, 0),
                (mantissa, exponent) => (exponent, mantissa),
            },
        };
        let (a, b) = (size(self), size(other));
        let sign = |number: LongDouble, (exponent, _): (i32, u64)| match number.is_negative() {
            _ if exponent == i32::MIN => 0,
            true => -1,
            false => 1,
        };
        let (sign_a, sign_b) = (sign(self, a), sign(other, b));
        let sizes = if sign_a < 0 { b.cmp(&a) } else { a.cmp(&b) };
        sign_a.cmp(&sign_b).then(sizes)
    }

    pub(crate) fn is_negative(self) -> bool {
        match self {
            LongDouble::Finite { negative, .. } | LongDouble::Infinite { negative } => negative,
        }
    }

    /// Returns the mantissa and exponent, scaled so that the mantissa's top bit is set. Zero stays
    /// zero.
    fn normalised(self) -> (u64, i32) {
        match self {
            LongDouble::Finite { mantissa, exponent, .. } if mantissa != 0 => {
                let up = mantissa.leading_zeros();
                (mantissa << up, exponent - up as i32)
            }
            _ => (0, 0),
        }
    }
}

/// Adds normalised numbers of which `high` has the larger exponent.
fn add_aligned(
    high: (u64, i32),
    high_negative: bool,
    low: (u64, i32),
    low_negative: bool,
) -> Option<LongDouble> {
    // 62 guard bits keep the sum within 127 bits. Bits shifted out below them can only break a tie,
    // so one sticky bit represents them.
    const ROOM: i32 = 62;
    let shift = (high.1 - low.1).min(ROOM);
    let exponent = high.1 - shift;
    let a = u128::from(high.0) << shift;
    let out = exponent - low.1;
    let (b, sticky) = shift_out(u128::from(low.0), out);
    if high_negative == low_negative {
        return round(high_negative, a + b, exponent, sticky);
    }
    match a.cmp(&b) {
        // If nonzero bits were shifted out of `b`, subtract one more. That leaves a positive
        // remainder, so the sticky bit stays set.
        Ordering::Greater => round(high_negative, a - b - u128::from(sticky), exponent, sticky),
        Ordering::Less => round(low_negative, b - a, exponent, sticky),
        Ordering::Equal => Some(LongDouble::from_i64(0)),
    }
}

/// Returns `bits >> shift`, and whether a set bit was shifted out.
fn shift_out(bits: u128, shift: i32) -> (u128, bool) {
    match shift {
        ..=0 => (bits, false),
        1..=127 => (bits >> shift, bits & ((1 << shift) - 1) != 0),
        _ => (0, bits != 0),
    }
}

/// Rounds `(bits + s) * 2^exponent` to nearest even, where `0 < s < 1` when `sticky`, else 0.
///
/// `sticky` needs more than 65 significant bits above it. `None` when the result overflows.
fn round(negative: bool, bits: u128, exponent: i32, sticky: bool) -> Option<LongDouble> {
    let len = 128 - bits.leading_zeros() as i32;
    let drop = (len - 64).max(EXPONENT_MIN - exponent).max(0);
    let (mut kept, _) = shift_out(bits, drop);
    if drop > 0 && rounds_up(bits, drop, kept & 1 == 1, sticky) {
        kept += 1;
    }
    let mut exponent = exponent + drop;
    if kept > u128::from(u64::MAX) {
        kept >>= 1;
        exponent += 1;
    }
    let mantissa = kept as u64;
    let magnitude = 64 - mantissa.leading_zeros() as i32 + exponent;
    if mantissa != 0 && magnitude > MAGNITUDE_MAX {
        return None;
    }
    Some(LongDouble::Finite { negative, mantissa, exponent })
}

/// Whether dropping the low `drop` bits rounds away from zero.
fn rounds_up(bits: u128, drop: i32, odd: bool, sticky: bool) -> bool {
    if drop > 128 {
        return false;
    }
    let half = 1u128 << (drop - 1);
    let rest = if drop == 128 { bits } else { bits & ((1 << drop) - 1) };
    match rest.cmp(&half) {
        Ordering::Greater => true,
        Ordering::Equal => sticky || odd,
        Ordering::Less => false,
    }
}

/// Rejects a nonzero literal that underflowed to zero.
fn refuse_underflow(number: Option<LongDouble>) -> Option<LongDouble> {
    number.filter(|n| !matches!(n, LongDouble::Finite { mantissa: 0, .. }))
}

/// Parses a hexadecimal float after its `0x`, such as `1f.8p-3`.
fn parse_hex(negative: bool, text: &[u8]) -> Option<LongDouble> {
    let (mut bits, mut exponent, mut sticky) = (0u128, 0i64, false);
    let (mut digits, mut after_point) = (0usize, false);
    let mut rest = text;
    while let [c, tail @ ..] = rest {
        match (char::from(*c).to_digit(16), *c) {
            (Some(digit), _) => {
                digits += 1;
                exponent -= if after_point { 4 } else { 0 };
                if bits >> 120 == 0 {
                    bits = bits << 4 | u128::from(digit);
                } else {
                    sticky |= digit != 0;
                    exponent += 4;
                }
            }
            (None, b'.') if !after_point => after_point = true,
            _ => break,
        }
        rest = tail;
    }
    if digits == 0 {
        return None;
    }
    exponent += parse_exponent(rest, b'p')?;
    if bits == 0 {
        return Some(LongDouble::from_i64(0));
    }
    let exponent = exponent.clamp(-1_000_000, 1_000_000) as i32;
    refuse_underflow(round(negative, bits, exponent, sticky))
}

/// Parses a decimal float, such as `12.5e-3`, `.5` or `5.`.
fn parse_decimal(negative: bool, text: &[u8]) -> Option<LongDouble> {
    let (mut digits, mut exponent) = (Vec::with_capacity(text.len()), 0i64);
    let (mut seen, mut after_point) = (false, false);
    let mut rest = text;
    while let [c, tail @ ..] = rest {
        match *c {
            b'0'..=b'9' => {
                seen = true;
                exponent -= i64::from(after_point);
                if *c != b'0' || !digits.is_empty() {
                    digits.push(*c - b'0');
                }
            }
            b'.' if !after_point => after_point = true,
            _ => break,
        }
        rest = tail;
    }
    if !seen {
        return None;
    }
    exponent += parse_exponent(rest, b'e')?;
    while digits.last() == Some(&0) {
        digits.pop();
        exponent += 1;
    }
    if digits.is_empty() {
        return Some(LongDouble::from_i64(0));
    }
    let magnitude = digits.len() as i64 + exponent;
    if !(DECIMAL_MAGNITUDE_MIN..=DECIMAL_MAGNITUDE_MAX).contains(&magnitude) {
        return None;
    }
    refuse_underflow(scale_decimal(negative, &digits, exponent as i32))
}

/// Parses all of `text` as an exponent, saturating far outside the representable range. Returns 0
/// for empty input.
fn parse_exponent(text: &[u8], letter: u8) -> Option<i64> {
    let [first, rest @ ..] = text else {
        return Some(0);
    };
    if first.to_ascii_lowercase() != letter {
        return None;
    }
    let (sign, digits) = match rest {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] => (1, digits),
        digits => (1, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let value = digits.iter().fold(0i64, |n, d| (n * 10 + i64::from(d - b'0')).min(1_000_000));
    Some(sign * value)
}

/// Computes `digits * 10^exponent` with a single rounding.
fn scale_decimal(negative: bool, digits: &[u8], exponent: i32) -> Option<LongDouble> {
    let mut big = BigUint::from_digits(digits);
    let fives = exponent.unsigned_abs();
    if exponent >= 0 {
        big.multiply_by_power_of_five(fives);
        let (bits, shift, sticky) = big.top();
        return round(negative, bits, shift + exponent, sticky);
    }
    // Scale up so that the quotient has more than 128 bits: 5^n has at most 2.33 n + 3 bits.
    let headroom = (fives as usize * 233 / 100 + 132).saturating_sub(big.bits() as usize);
    let limbs = headroom.div_ceil(64);
    big.shift_left_limbs(limbs);
    let remainder = big.divide_by_power_of_five(fives);
    let (bits, shift, sticky) = big.top();
    round(negative, bits, shift + exponent - 64 * limbs as i32, sticky || remainder)
}

/// Splits a number into its integer part and its fraction, in units of 10^-17 rounded to nearest
/// even.
fn split_at_point(mantissa: u64, exponent: i32) -> (BigUint, u128) {
    if exponent >= 0 {
        return (BigUint::from_shifted(mantissa, exponent as u32), 0);
    }
    let below = exponent.unsigned_abs();
    let whole = if below < 64 { mantissa >> below } else { 0 };
    let part = if below < 64 { mantissa & ((1 << below) - 1) } else { mantissa };
    // The product fits, since `part` < 2^64 and the scale < 2^57. With an exponent below -122, it
    // rounds to zero.
    let scaled = u128::from(part) * FRACTION_SCALE;
    if below > 127 {
        return (BigUint::from_shifted(whole, 0), 0);
    }
    let mut fraction = scaled >> below;
    fraction += u128::from(rounds_up(scaled, below as i32, fraction & 1 == 1, false));
    if fraction == FRACTION_SCALE {
        // This cannot overflow: an integer part of 2^64 - 1 leaves no bits for a fraction.
        return (BigUint::from_shifted(whole + 1, 0), 0);
    }
    (BigUint::from_shifted(whole, 0), fraction)
}

fn write_fraction(mut fraction: u128, out: &mut Vec<u8>) {
    if fraction == 0 {
        return;
    }
    let mut digits = [b'0'; FRACTION_DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (fraction % 10) as u8;
        fraction /= 10;
    }
    let len = digits.iter().rposition(|&d| d != b'0').map_or(0, |last| last + 1);
    out.push(b'.');
    out.extend_from_slice(&digits[..len]);
}

/// An arbitrary-precision unsigned integer: little-endian 64-bit limbs, without leading zero limbs.
struct BigUint(Vec<u64>);

impl BigUint {
    const FIVES_PER_LIMB: u32 = 27;
    const DIGITS_PER_LIMB: usize = 19;

    fn from_digits(digits: &[u8]) -> BigUint {
        let mut big = BigUint(Vec::with_capacity(digits.len() / Self::DIGITS_PER_LIMB + 1));
        for chunk in digits.chunks(Self::DIGITS_PER_LIMB) {
            let value = chunk.iter().fold(0u64, |n, &d| n * 10 + u64::from(d));
            big.multiply_add(10u64.pow(chunk.len() as u32), value);
        }
        big
    }

    /// Returns `value << shift`.
    fn from_shifted(value: u64, shift: u32) -> BigUint {
        let mut big = BigUint(vec![value]);
        big.trim();
        if !big.is_zero() {
            big.multiply_add(1 << (shift % 64), 0);
            big.shift_left_limbs(shift as usize / 64);
        }
        big
    }

    fn is_zero(&self) -> bool {
        self.0.is_empty()
    }

    fn bits(&self) -> u64 {
        self.0.last().map_or(0, |top| self.0.len() as u64 * 64 - u64::from(top.leading_zeros()))
    }

    fn trim(&mut self) {
        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }

    fn multiply_add(&mut self, factor: u64, addend: u64) {
        let mut carry = addend;
        for limb in &mut self.0 {
            let product = u128::from(*limb) * u128::from(factor) + u128::from(carry);
            *limb = product as u64;
            carry = (product >> 64) as u64;
        }
        if carry != 0 {
            self.0.push(carry);
        }
    }

    fn multiply_by_power_of_five(&mut self, power: u32) {
        for_each_power_of_five(power, |factor| self.multiply_add(factor, 0));
    }

    /// Divides by 5^`power` in place, and returns whether there was a remainder.
    fn divide_by_power_of_five(&mut self, power: u32) -> bool {
        let mut left = false;
        for_each_power_of_five(power, |divisor| left |= self.divide(divisor) != 0);
        left
    }

    fn divide(&mut self, divisor: u64) -> u64 {
        let mut remainder = 0u64;
        for limb in self.0.iter_mut().rev() {
            let dividend = u128::from(remainder) << 64 | u128::from(*limb);
            *limb = (dividend / u128::from(divisor)) as u64;
            remainder = (dividend % u128::from(divisor)) as u64;
        }
        self.trim();
        remainder
    }

    fn shift_left_limbs(&mut self, limbs: usize) {
        self.0.splice(0..0, std::iter::repeat_n(0, limbs));
    }

    /// Returns up to 128 leading bits, their binary exponent, and whether any lower bit is set.
    fn top(&self) -> (u128, i32, bool) {
        match self.0.as_slice() {
            [] => (0, 0, false),
            [only] => (u128::from(*only), 0, false),
            [below @ .., low, high] => {
                let bits = u128::from(*high) << 64 | u128::from(*low);
                // A short top limb would leave too few bits above the sticky flag: fill from below.
                let up = high.leading_zeros();
                let next = below.last().copied().unwrap_or(0);
                let filled =
                    if up == 0 { bits } else { bits << up | u128::from(next >> (64 - up)) };
                let lost = if up == 0 { next } else { next << up };
                let under = below.len().saturating_sub(1);
                let sticky = lost != 0 || below[..under].iter().any(|&limb| limb != 0);
                (filled, below.len() as i32 * 64 - up as i32, sticky)
            }
        }
    }

    fn write_decimal(mut self, out: &mut Vec<u8>) {
        let mut chunks = Vec::with_capacity(self.0.len() + 1);
        while !self.is_zero() {
            chunks.push(self.divide(10u64.pow(Self::DIGITS_PER_LIMB as u32)));
        }
        let start = out.len();
        for chunk in chunks.iter().rev() {
            let mut digits = [b'0'; Self::DIGITS_PER_LIMB];
            let mut rest = *chunk;
            for digit in digits.iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
            let leading = if out.len() == start {
                digits.iter().position(|&d| d != b'0').unwrap_or(Self::DIGITS_PER_LIMB)
            } else {
                0
            };
            out.extend_from_slice(&digits[leading..]);
        }
        if out.len() == start {
            out.push(b'0');
        }
    }
}

fn for_each_power_of_five(power: u32, mut f: impl FnMut(u64)) {
    for _ in 0..power / BigUint::FIVES_PER_LIMB {
        f(5u64.pow(BigUint::FIVES_PER_LIMB));
    }
    f(5u64.pow(power % BigUint::FIVES_PER_LIMB));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn human(text: &str) -> Option<String> {
        LongDouble::parse(text.as_bytes()).map(|n| String::from_utf8(n.to_human()).unwrap())
    }

    fn sum(a: &str, b: &str) -> Option<String> {
        let sum = LongDouble::parse(a.as_bytes())?.add(LongDouble::parse(b.as_bytes())?)?;
        Some(String::from_utf8(sum.to_human()).unwrap())
    }

    // Expected values are from redis-server 7.0 on x86-64.
    #[test]
    fn prints_as_redis_prints() {
        let rows: &[(&str, &str)] = &[
            ("0", "0"),
            ("-0", "0"),
            ("-0.0", "0"),
            ("3.0e3", "3000"),
            ("3.14", "3.14"),
            ("-3.14", "-3.14"),
            (".5", "0.5"),
            ("5.", "5"),
            ("+7", "7"),
            ("0x10", "16"),
            ("0x1.8p1", "3"),
            ("1e-17", "0.00000000000000001"),
            ("1e-18", "0"),
            ("-1e-18", "0"),
            ("1e20", "100000000000000000000"),
            ("18446744073709551616", "18446744073709551616"),
            ("18446744073709551617", "18446744073709551616"),
            ("99999999999999999999", "100000000000000000000"),
        ];
        for (text, wanted) in rows {
            assert_eq!(human(text).as_deref(), Some(*wanted), "{text}");
        }
    }

    #[test]
    fn refuses_what_strtold_refuses() {
        for text in [
            "", " 1", "1 ", "a", "1e", "1e+", ".", "-", "+-1", "nan", "0x", "0x.", "0x1p",
            "1e4933", "1e-5000", "--1", "1.2.3", "1\x001", "infin",
        ] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text:?}");
        }
        let digits = "1".repeat(LongDouble::TEXT_BYTES_MAX + 1);
        assert_eq!(LongDouble::parse(digits.as_bytes()), None);
    }

    #[test]
    fn denormals_and_the_largest_survive() {
        assert!(human("3.6e-4951").is_some());
        assert!(human("1e-4951").is_none());
        assert!(human("1.18973149535723176502e+4932").is_some());
        assert!(human("1.18973149535723176509e+4932").is_none());
    }

    #[test]
    fn numbers_are_ordered() {
        let texts = [
            "-inf", "-1e4932", "-2", "-1.5", "-1", "-1e-4940", "0", "1e-4940", "1e-17", "0.5", "1",
            "1.5", "2", "3", "1e30", "1.1e4932", "inf",
        ];
        let numbers = texts.map(|text| LongDouble::parse(text.as_bytes()).unwrap());
        for (at, a) in numbers.into_iter().enumerate() {
            for (other, b) in numbers.into_iter().enumerate() {
                assert_eq!(a.compare(b), at.cmp(&other), "{} and {}", texts[at], texts[other]);
                let negated = a.negated().compare(b.negated());
                assert_eq!(negated, other.cmp(&at), "-{} and -{}", texts[at], texts[other]);
            }
        }
        let greatest = LongDouble::parse(b"1.18973149535723176502e+4932").unwrap();
        assert_eq!(LongDouble::MAX.compare(greatest), Ordering::Equal);
    }

    #[test]
    fn adds_with_one_rounding() {
        let rows: &[(&str, &str, Option<&str>)] = &[
            ("10.50", "0.1", Some("10.6")),
            ("5.0e3", "2.0e2", Some("5200")),
            ("1", "-1", Some("0")),
            ("0.1", "0.2", Some("0.3")),
            ("1e30", "1e-30", Some("1000000000000000000024696061952")),
            ("-1e30", "1e-30", Some("-1000000000000000000024696061952")),
            ("9223372036854775807", "1", Some("9223372036854775808")),
            ("18446744073709551615", "1", Some("18446744073709551616")),
            ("18446744073709551615", "0.5", Some("18446744073709551616")),
            ("18446744073709551615", "0.4", Some("18446744073709551615")),
            // Just above, just below and exactly half-way between two numbers.
            ("9223372036854775808", "0x8000000000000001p-64", Some("9223372036854775809")),
            ("9223372036854775809", "-0x8000000000000001p-64", Some("9223372036854775808")),
            ("9223372036854775808", "0.5", Some("9223372036854775808")),
            ("9223372036854775809", "0.5", Some("9223372036854775810")),
            ("inf", "1", None),
            ("1", "-inf", None),
            ("1.18973149535723176502e+4932", "1.18973149535723176502e+4932", None),
        ];
        for (a, b, wanted) in rows {
            assert_eq!(sum(a, b).as_deref(), *wanted, "{a} + {b}");
            assert_eq!(sum(b, a).as_deref(), *wanted, "{b} + {a}");
        }
    }
}
