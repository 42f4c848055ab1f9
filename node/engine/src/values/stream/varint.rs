//! Integer and string encodings for streams.

/// Appends an order-preserving encoding of `number`: a length byte, then the significant bytes,
/// big-endian.
pub(super) fn push_ordered(out: &mut Vec<u8>, number: u64) {
    let skipped = number.leading_zeros() as usize / 8;
    out.push((8 - skipped) as u8);
    out.extend_from_slice(&number.to_be_bytes()[skipped..]);
}

/// Returns the number of bytes that [`push_ordered`] writes for `number`.
pub(super) fn ordered_len(number: u64) -> usize {
    9 - number.leading_zeros() as usize / 8
}

pub(super) fn take_ordered(bytes: &mut &[u8]) -> Option<u64> {
    let (&len, rest) = bytes.split_first()?;
    let (number, rest) = rest.split_at_checked(usize::from(len))?;
    let mut word = [0; 8];
    word[8usize.checked_sub(number.len())?..].copy_from_slice(number);
    *bytes = rest;
    Some(u64::from_be_bytes(word))
}

/// Appends an LEB128 varint.
#[inline]
pub(crate) fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline(always)]
pub(crate) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    if let [small @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Some((*small).into());
    }
    let (number, len) = long_varint(bytes);
    *bytes = bytes.get(len..)?;
    Some(number)
}

/// Returns a varint and its length, which exceeds that of `bytes` if it is malformed. Values in and
/// out keep the caller's cursor in registers.
#[inline(never)]
fn long_varint(bytes: &[u8]) -> (u64, usize) {
    let mut number = 0;
    for index in 0..10 {
        let Some(&byte) = bytes.get(index) else { break };
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return (number, index + 1);
        }
    }
    (0, usize::MAX)
}

/// Encodes a sequence of varints.
pub(super) fn encode_varints(numbers: &[u64]) -> Vec<u8> {
    let mut out = Vec::with_capacity(40);
    numbers.iter().for_each(|number| push_varint(&mut out, *number));
    out
}

pub(super) fn take_varints<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = take_varint(bytes)?;
    }
    Some(numbers)
}

/// Returns the number of bytes that [`push_varint`] writes for `number`.
pub(super) fn varint_len(number: u64) -> usize {
    (64 - number.leading_zeros() as usize).div_ceil(7).max(1)
}

pub(super) fn push_string(out: &mut Vec<u8>, string: &[u8]) {
    push_varint(out, string.len() as u64);
    out.extend_from_slice(string);
}

#[inline(always)]
pub(super) fn take_string<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(bytes)?).ok()?;
    let (string, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    Some(string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_and_malformed_input() {
        for number in [0, 1, 127, 128, 300, 1 << 35, u64::MAX - 1, u64::MAX] {
            let mut out = Vec::new();
            push_varint(&mut out, number);
            assert_eq!((take_varint(&mut &out[..]), out.len()), (Some(number), varint_len(number)));
            assert_eq!(take_varint(&mut &out[..out.len() - 1]), None);
        }
        assert_eq!(take_varint(&mut &[0xff; 11][..]), None);
        assert_eq!(take_ordered(&mut &[9, 1, 1, 1, 1, 1, 1, 1, 1, 1][..]), None);
        assert_eq!(take_string(&mut &[5, b'a'][..]), None);
        let mut string = Vec::new();
        push_string(&mut string, b"text");
        assert_eq!(take_string(&mut &string[..]), Some(&b"text"[..]));
    }
}
