//! SIMD kernel for approximate search: dot products of a query with 32 binary-quantized vectors.
//!
//! Four bits index a table of 16 sums precomputed from the query, and one shuffle does the lookup
//! for all vectors (André et al., "Cache locality is not enough", 2015). Sums are integers modulo
//! 2^16, so results are identical on every CPU.

/// Number of vectors processed in parallel.
pub const LANES: usize = 32;

/// One byte per vector, holding eight of its dimensions.
pub type Row = [u8; LANES];
/// A row's lookup tables: 16 terms for the low nibble, then 16 for the high nibble. Each is at most
/// 127.
pub type Terms = [u8; 32];

/// Returns, for each vector, the sum of the terms that its bits select.
///
/// # Panics
/// If `rows` and `terms` differ in length, or their length is odd.
#[inline]
pub fn sums(rows: &[Row], terms: &[Terms]) -> [u16; LANES] {
    assert!(rows.len() == terms.len() && rows.len().is_multiple_of(2));
    let best = kernels().into_iter().flatten().next().unwrap_or(portable);
    // SAFETY: a kernel requires only its CPU features, which `kernels` detected.
    unsafe { best(rows, terms) }
}

type Kernel = unsafe fn(&[Row], &[Terms]) -> [u16; LANES];

/// Returns the kernels that this CPU supports, fastest first.
#[inline]
fn kernels() -> impl IntoIterator<Item = Option<Kernel>> {
    [
        #[cfg(target_arch = "x86_64")]
        std::arch::is_x86_feature_detected!("avx512bw").then_some(x86::avx512 as Kernel),
        #[cfg(target_arch = "x86_64")]
        std::arch::is_x86_feature_detected!("avx2").then_some(x86::avx2 as Kernel),
        #[cfg(target_arch = "aarch64")]
        std::arch::is_aarch64_feature_detected!("neon").then_some(neon as Kernel),
    ]
}

fn portable(rows: &[Row], terms: &[Terms]) -> [u16; LANES] {
    let mut sums = [0u16; LANES];
    for (row, terms) in rows.iter().zip(terms) {
        for (sum, &bits) in sums.iter_mut().zip(row) {
            let (low, high) = (terms[usize::from(bits & 15)], terms[16 + usize::from(bits >> 4)]);
            *sum = sum.wrapping_add(low.wrapping_add(high).into());
        }
    }
    sums
}

/// x86 kernels. They accumulate byte pairs as 16-bit words. The odd bytes are also accumulated
/// separately, and subtracted from the pairs at the end.
#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::*;

    use super::{LANES, Row, Terms};

    #[target_feature(enable = "avx2")]
    pub(super) fn avx2(rows: &[Row], terms: &[Terms]) -> [u16; LANES] {
        let (mut pairs, mut odd) = (_mm256_setzero_si256(), _mm256_setzero_si256());
        let mask = _mm256_set1_epi8(15);
        for (row, terms) in rows.iter().zip(terms) {
            // SAFETY: both arrays have the 32 bytes that are read, and these loads need no alignment.
            let (bits, low, high) = unsafe {
                (
                    _mm256_loadu_si256(row.as_ptr().cast()),
                    _mm256_broadcastsi128_si256(_mm_loadu_si128(terms.as_ptr().cast())),
                    _mm256_broadcastsi128_si256(_mm_loadu_si128(terms[16..].as_ptr().cast())),
                )
            };
            let chosen = _mm256_add_epi8(
                _mm256_shuffle_epi8(low, _mm256_and_si256(bits, mask)),
                _mm256_shuffle_epi8(high, _mm256_and_si256(_mm256_srli_epi16::<4>(bits), mask)),
            );
            pairs = _mm256_add_epi16(pairs, chosen);
            odd = _mm256_add_epi16(odd, _mm256_srli_epi16::<8>(chosen));
        }
        in_order(pairs, odd)
    }

    /// Processes two rows per iteration.
    #[target_feature(enable = "avx512bw")]
    pub(super) fn avx512(rows: &[Row], terms: &[Terms]) -> [u16; LANES] {
        let (mut pairs, mut odd) = (_mm512_setzero_si512(), _mm512_setzero_si512());
        let mask = _mm512_set1_epi8(15);
        for (rows, terms) in rows.as_chunks::<2>().0.iter().zip(terms.as_chunks::<2>().0) {
            // SAFETY: both arrays have the 64 bytes that are read, and these loads need no alignment.
            let (bits, terms) = unsafe {
                (
                    _mm512_loadu_si512(rows.as_ptr().cast()),
                    _mm512_loadu_si512(terms.as_ptr().cast()),
                )
            };
            let low = _mm512_shuffle_i64x2::<0b10_10_00_00>(terms, terms);
            let high = _mm512_shuffle_i64x2::<0b11_11_01_01>(terms, terms);
            let chosen = _mm512_add_epi8(
                _mm512_shuffle_epi8(low, _mm512_and_si512(bits, mask)),
                _mm512_shuffle_epi8(high, _mm512_and_si512(_mm512_srli_epi16::<4>(bits), mask)),
            );
            pairs = _mm512_add_epi16(pairs, chosen);
            odd = _mm512_add_epi16(odd, _mm512_srli_epi16::<8>(chosen));
        }
        let folded = |sums| {
            _mm256_add_epi16(_mm512_castsi512_si256(sums), _mm512_extracti64x4_epi64::<1>(sums))
        };
        in_order(folded(pairs), folded(odd))
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn in_order(pairs: __m256i, odd: __m256i) -> [u16; LANES] {
        let even = _mm256_sub_epi16(pairs, _mm256_slli_epi16::<8>(odd));
        let (low, high) = (_mm256_unpacklo_epi16(even, odd), _mm256_unpackhi_epi16(even, odd));
        let halves = [
            _mm256_permute2x128_si256::<0x20>(low, high),
            _mm256_permute2x128_si256::<0x31>(low, high),
        ];
        // SAFETY: both types are 64 bytes, and any bit pattern is valid for either.
        unsafe { std::mem::transmute::<[__m256i; 2], [u16; LANES]>(halves) }
    }
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn neon(rows: &[Row], terms: &[Terms]) -> [u16; LANES] {
    use std::arch::aarch64::*;
    let mut sums = [[vdupq_n_u16(0); 2]; 2];
    for (row, terms) in rows.iter().zip(terms) {
        // SAFETY: both arrays have the 32 bytes that are read, and these loads need no alignment.
        let (row, terms) = unsafe { (vld1q_u8_x2(row.as_ptr()), vld1q_u8_x2(terms.as_ptr())) };
        for (bits, [first, second]) in [row.0, row.1].into_iter().zip(&mut sums) {
            let chosen = vaddq_u8(
                vqtbl1q_u8(terms.0, vandq_u8(bits, vdupq_n_u8(15))),
                vqtbl1q_u8(terms.1, vshrq_n_u8::<4>(bits)),
            );
            *first = vaddw_u8(*first, vget_low_u8(chosen));
            *second = vaddw_high_u8(*second, chosen);
        }
    }
    // SAFETY: both types are 64 bytes, and any bit pattern is valid for either.
    unsafe { std::mem::transmute::<[[uint16x8_t; 2]; 2], [u16; LANES]>(sums) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_kernels_give_the_same_sums() {
        let byte = |at: usize| ((at as u64).pow(2).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8;
        let any = |row: usize| -> Row { std::array::from_fn(|lane| byte(row * LANES + lane)) };
        for len in [0, 2, 8, 48, 258, 384] {
            let rows: Vec<Row> = (0..len).map(any).collect();
            let mixed = (len..2 * len).map(|row| any(row).map(|term| term >> 1)).collect();
            let largest = vec![[127; 32]; len];
            assert_eq!(sums(&rows, &largest), [(254 * len) as u16; LANES]);
            for terms in [mixed, largest] {
                for kernel in kernels().into_iter().flatten() {
                    // SAFETY: `kernels` detected the kernel's CPU features.
                    assert_eq!(unsafe { kernel(&rows, &terms) }, portable(&rows, &terms), "{len}");
                }
            }
        }
    }
}
