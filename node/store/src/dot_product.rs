//! Dot product kernel for nearest-neighbor search. It uses integers, so results are identical on
//! every CPU.

/// Number of products summed in 32 bits. This cannot overflow: 512 * 128 * 32,767 < 2^31.
const BLOCK: usize = 512;

/// Returns the dot product of `codes`, as signed bytes, and an equal number of `factors`. No factor
/// may be `i16::MIN`.
#[inline]
pub fn dot(codes: &[u8], factors: &[i16]) -> i64 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU supports AVX2, which is the function's only requirement.
        return unsafe { dot_avx2(codes, factors) };
    }
    dot_portable(codes, factors)
}

/// The portable kernel, which the compiler auto-vectorizes for the target's baseline instructions.
#[inline]
fn dot_portable(codes: &[u8], factors: &[i16]) -> i64 {
    let block = |(codes, factors): (&[u8], &[i16])| {
        let pairs = codes.iter().zip(factors);
        let products = pairs.map(|(&code, &factor)| i32::from(code as i8) * i32::from(factor));
        i64::from(products.fold(0, i32::wrapping_add))
    };
    codes.chunks(BLOCK).zip(factors.chunks(BLOCK)).map(block).sum()
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn dot_avx2(codes: &[u8], factors: &[i16]) -> i64 {
    use std::arch::x86_64::{
        __m256i, _mm_loadu_si128, _mm256_add_epi32, _mm256_cvtepi8_epi16, _mm256_loadu_si256,
        _mm256_madd_epi16, _mm256_setzero_si256,
    };
    const LANES: usize = 16;
    let len = codes.len().min(factors.len());
    let (codes, last_codes) = codes[..len].as_chunks::<LANES>();
    let (factors, last_factors) = factors[..len].as_chunks::<LANES>();
    let mut total = dot_portable(last_codes, last_factors);
    for (codes, factors) in codes.chunks(BLOCK / LANES).zip(factors.chunks(BLOCK / LANES)) {
        let mut sums = _mm256_setzero_si256();
        for (codes, factors) in codes.iter().zip(factors) {
            // SAFETY: the arrays have the 16 and the 32 bytes that are read, and these loads need no alignment.
            let (codes, factors) = unsafe {
                (
                    _mm_loadu_si128(codes.as_ptr().cast()),
                    _mm256_loadu_si256(factors.as_ptr().cast()),
                )
            };
            sums = _mm256_add_epi32(sums, _mm256_madd_epi16(_mm256_cvtepi8_epi16(codes), factors));
        }
        // SAFETY: both types are 32 bytes, and any bit pattern is valid for either.
        let sums = unsafe { std::mem::transmute::<__m256i, [i32; 8]>(sums) };
        total += i64::from(sums.into_iter().fold(0, i32::wrapping_add));
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_kernels_give_the_exact_sum() {
        for len in [0, 1, 15, 16, 17, 384, 511, 512, 513, 1536, 32_768] {
            let mixed: (Vec<u8>, Vec<i16>) =
                (0..len).map(|at| ((at * 37) as u8, (at * 7919 % 65_535 - 32_767) as i16)).unzip();
            let largest = (vec![0x80; len as usize], vec![-i16::MAX; len as usize]);
            for (codes, factors) in [mixed, largest] {
                let pairs = codes.iter().zip(&factors);
                let wanted: i64 = pairs.map(|(&a, &b)| i64::from(a as i8) * i64::from(b)).sum();
                assert_eq!(dot(&codes, &factors), wanted, "{len}");
                assert_eq!(dot_portable(&codes, &factors), wanted, "{len}");
            }
        }
    }
}
