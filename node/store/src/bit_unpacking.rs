//! Decodes columns of integers that are packed with a fixed number of bits, lowest bit first.

/// Loads at least 57 bits starting at `bit`, zero-padded past the end.
#[inline]
pub fn bits_at(bytes: &[u8], bit: usize) -> u64 {
    let rest = bytes.get(bit / 8..).unwrap_or_default();
    let word = match rest.first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => rest.iter().rev().fold(0, |word, &byte| word << 8 | u64::from(byte)),
    };
    word >> (bit % 8)
}

/// Fills `out` with the values from `bit` on, which have `width` bits each, at most 32. With a
/// `base`, they are deltas, and `out` receives their wrapping sums.
#[inline]
pub fn unpack(bytes: &[u8], bit: usize, width: u8, base: Option<u32>, out: &mut [u32]) {
    let done = unpack_vectorized(bytes, bit, width, base, out);
    let (width, mask) = (usize::from(width), (1u64 << width) - 1);
    let mut last = base.map(|base| out[..done].last().copied().unwrap_or(base));
    for (value, at) in out[done..].iter_mut().zip(done..) {
        *value = ((bits_at(bytes, bit + at * width) & mask) as u32).wrapping_add(last.unwrap_or(0));
        last = last.and(Some(*value));
    }
}

/// Unpacks a prefix of `out`, and returns its length.
#[inline]
#[cfg_attr(not(target_arch = "x86_64"), expect(unused_variables))]
fn unpack_vectorized(
    bytes: &[u8],
    bit: usize,
    width: u8,
    base: Option<u32>,
    out: &mut [u32],
) -> usize {
    // Eight values must fit in 16 bytes at any bit offset.
    #[cfg(target_arch = "x86_64")]
    if width <= 15 && out.len() >= 8 && std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU supports AVX2, which is the function's only requirement.
        return unsafe { unpack_avx2(bytes, bit, width, base, out) };
    }
    0
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn unpack_avx2(bytes: &[u8], bit: usize, width: u8, base: Option<u32>, out: &mut [u32]) -> usize {
    use std::arch::x86_64::{
        _mm_loadu_si128, _mm256_add_epi32 as add, _mm256_and_si256 as and,
        _mm256_broadcastsi128_si256, _mm256_mullo_epi32 as multiply, _mm256_permute2x128_si256,
        _mm256_permutevar8x32_epi32, _mm256_set1_epi32 as splat, _mm256_setr_epi32,
        _mm256_shuffle_epi8, _mm256_shuffle_epi32, _mm256_slli_si256, _mm256_srli_epi32,
        _mm256_srlv_epi32, _mm256_storeu_si256,
    };
    // Eight values take `width` whole bytes, so each lane's offset is the same in every group.
    let lanes = _mm256_setr_epi32(0, 1, 2, 3, 4, 5, 6, 7);
    let offsets = add(multiply(lanes, splat(width.into())), splat((bit % 8) as i32));
    let sources =
        add(multiply(_mm256_srli_epi32::<3>(offsets), splat(0x0101_0101)), splat(0x0302_0100));
    let (shifts, mask) = (and(offsets, splat(7)), splat((1 << width) - 1));
    let (mut last, mut done) = (splat(base.unwrap_or(0).cast_signed()), 0);
    let mut rest = bytes.get(bit / 8..).unwrap_or_default();
    for eight in out.as_chunks_mut::<8>().0 {
        let Some(group) = rest.first_chunk::<16>() else { break };
        // SAFETY: the array has the 16 bytes that are read, and this load needs no alignment.
        let group = _mm256_broadcastsi128_si256(unsafe { _mm_loadu_si128(group.as_ptr().cast()) });
        let mut values = and(_mm256_srlv_epi32(_mm256_shuffle_epi8(group, sources), shifts), mask);
        if base.is_some() {
            // Sum within each half, then carry the lower half's total into the upper.
            values = add(values, _mm256_slli_si256::<4>(values));
            values = add(values, _mm256_slli_si256::<8>(values));
            let totals = _mm256_shuffle_epi32::<0xff>(values);
            let sums = add(values, _mm256_permute2x128_si256::<0x08>(totals, totals));
            values = add(sums, last);
            // From `sums`, so that the next group waits for one addition and not for a permutation.
            last = add(last, _mm256_permutevar8x32_epi32(sums, splat(7)));
        }
        // SAFETY: the array has the 32 bytes that are written, and this store needs no alignment.
        unsafe { _mm256_storeu_si256(eight.as_mut_ptr().cast(), values) };
        (rest, done) = (&rest[width.into()..], done + 8);
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_width_and_offset_matches_a_bitwise_decoder() {
        let bytes =
            Vec::from_iter((1..90u32).map(|at| (at.pow(3).wrapping_mul(0x9e37_79b9) >> 24) as u8));
        let bit_at = |at: usize| u32::from(bytes.get(at / 8).unwrap_or(&0) >> (at % 8) & 1);
        for (width, bit) in
            (0..=32).flat_map(|width| (0..10).chain([999]).map(move |bit| (width, bit)))
        {
            let value = |at| (0..width).map(|it| bit_at(bit + at * width + it) << it).sum::<u32>();
            let (mut expected, mut out): ([u32; 61], _) = (std::array::from_fn(value), [7; 61]);
            unpack(&bytes, bit, width as u8, None, &mut out);
            assert_eq!(out, expected, "width {width}, bit {bit}");
            let mut sum = u32::MAX - 50;
            unpack(&bytes, bit, width as u8, Some(sum), &mut out);
            for value in &mut expected {
                sum = sum.wrapping_add(*value);
                *value = sum;
            }
            assert_eq!(out, expected, "sums of width {width}, bit {bit}");
        }
    }
}
