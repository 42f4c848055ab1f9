//! 64-bit XXH3, unseeded and with the default secret.

const PRIME32: [u64; 3] = [0x9e37_79b1, 0x85eb_ca77, 0xc2b2_ae3d];
const PRIME64: [u64; 5] = [
    0x9e37_79b1_85eb_ca87,
    0xc2b2_ae3d_27d4_eb4f,
    0x1656_67b1_9e37_79f9,
    0x85eb_ca77_c2b2_ae63,
    0x27d4_eb2f_1656_67c5,
];
const MIX: [u64; 2] = [0x1656_6791_9e37_79f9, 0x9fb2_1c65_1e98_df25];

/// The default secret, as little-endian words.
const SECRET: [u64; 24] = [
    0xbe4b_a423_396c_feb8,
    0x1cad_21f7_2c81_017c,
    0xdb97_9083_e96d_d4de,
    0x1f67_b3b7_a4a4_4072,
    0x78e5_c0cc_4ee6_79cb,
    0x2172_ffcc_7dd0_5a82,
    0x8e24_43f7_7446_08b8,
    0x4c26_3a81_e690_35e0,
    0xcb00_c391_bb52_283c,
    0xa32e_531b_8b65_d088,
    0x4ef9_0da2_9748_6471,
    0xd8ac_dea9_46ef_1938,
    0x3f34_9ce3_3f76_faa8,
    0x1d4f_0bc7_c7bb_dcf9,
    0x3159_b4cd_4be0_518a,
    0x6473_78d9_c97e_9fc8,
    0xc3eb_d334_83ac_c5ea,
    0xeb63_13fa_ffa0_81c5,
    0x49da_f0b7_51dd_0d17,
    0x9e68_d429_2655_16d3,
    0xfca1_477d_58be_162b,
    0xce31_d07a_d1b8_f88f,
    0x2804_1695_8f3a_cb45,
    0x7e40_4bbb_cafb_d7af,
];
const SECRET_BYTES: usize = SECRET.len() * 8;
const STRIPE: usize = 64;
const BLOCK: usize = (SECRET_BYTES - STRIPE) / 8 * STRIPE;
/// Maximum length of a short input. Longer inputs use [`LongHasher`].
const SHORT_MAX: usize = 240;

fn secret(at: usize) -> u64 {
    let (word, shift) = (at / 8, at % 8 * 8);
    match shift {
        0 => SECRET[word],
        _ => SECRET[word] >> shift | SECRET[word + 1] << (64 - shift),
    }
}

fn word(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn half(bytes: &[u8], at: usize) -> u64 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes")).into()
}

fn fold(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    product as u64 ^ (product >> 64) as u64
}

fn avalanche(hash: u64) -> u64 {
    let hash = (hash ^ hash >> 37).wrapping_mul(MIX[0]);
    hash ^ hash >> 32
}

/// XXH64's avalanche, used for the shortest inputs.
fn xxh64_avalanche(hash: u64) -> u64 {
    let hash = (hash ^ hash >> 33).wrapping_mul(PRIME64[1]);
    let hash = (hash ^ hash >> 29).wrapping_mul(PRIME64[2]);
    hash ^ hash >> 32
}

fn mix(bytes: &[u8], at: usize, key: usize) -> u64 {
    fold(word(bytes, at) ^ secret(key), word(bytes, at + 8) ^ secret(key + 8))
}

/// Hashes up to [`SHORT_MAX`] bytes.
fn short(bytes: &[u8]) -> u64 {
    let len = bytes.len();
    match len {
        0 => xxh64_avalanche(secret(56) ^ secret(64)),
        1..=3 => {
            let byte = |at: usize| u64::from(bytes[at]);
            let all = byte(0) << 16 | byte(len / 2) << 24 | byte(len - 1) | (len as u64) << 8;
            xxh64_avalanche(all ^ (secret(0) & 0xffff_ffff) ^ secret(0) >> 32)
        }
        4..=8 => {
            let all = half(bytes, len - 4) + (half(bytes, 0) << 32);
            let hash = all ^ secret(8) ^ secret(16);
            let hash = (hash ^ hash.rotate_left(49) ^ hash.rotate_left(24)).wrapping_mul(MIX[1]);
            let hash = (hash ^ (hash >> 35).wrapping_add(len as u64)).wrapping_mul(MIX[1]);
            hash ^ hash >> 28
        }
        9..=16 => {
            let low = word(bytes, 0) ^ secret(24) ^ secret(32);
            let high = word(bytes, len - 8) ^ secret(40) ^ secret(48);
            let sum = (len as u64).wrapping_add(low.swap_bytes()).wrapping_add(high);
            avalanche(sum.wrapping_add(fold(low, high)))
        }
        17..=128 => {
            let pairs = (0..(len - 1) / 32 + 1).flat_map(|pair| {
                let (at, key) = (pair * 16, pair * 32);
                [mix(bytes, at, key), mix(bytes, len - 16 - at, key + 16)]
            });
            avalanche(pairs.fold((len as u64).wrapping_mul(PRIME64[0]), u64::wrapping_add))
        }
        _ => {
            let first = (0..8).map(|part| mix(bytes, part * 16, part * 16));
            let first = first.fold((len as u64).wrapping_mul(PRIME64[0]), u64::wrapping_add);
            let rest = (8..len / 16).map(|part| mix(bytes, part * 16, (part - 8) * 16 + 3));
            let rest = rest.fold(avalanche(first), u64::wrapping_add);
            avalanche(rest.wrapping_add(mix(bytes, len - 16, 119)))
        }
    }
}

/// A streaming hasher for long input.
struct LongHasher {
    lanes: [u64; 8],
    /// The current block, buffered until more input follows it.
    held: Vec<u8>,
    /// The stripe that precedes the buffered input.
    before: [u8; STRIPE],
    len: u64,
}

impl LongHasher {
    fn new() -> LongHasher {
        let [p32, p64] = [&PRIME32[..], &PRIME64[..]];
        let lanes = [p32[2], p64[0], p64[1], p64[2], p64[3], p32[1], p64[4], p32[0]];
        LongHasher { lanes, held: Vec::with_capacity(BLOCK), before: [0; STRIPE], len: 0 }
    }

    fn add(lanes: &mut [u64; 8], stripe: &[u8], key: usize) {
        for lane in 0..8 {
            let value = word(stripe, lane * 8);
            let keyed = value ^ secret(key + lane * 8);
            lanes[lane ^ 1] = lanes[lane ^ 1].wrapping_add(value);
            lanes[lane] = lanes[lane].wrapping_add((keyed & 0xffff_ffff) * (keyed >> 32));
        }
    }

    fn write(&mut self, mut chunk: &[u8]) {
        self.len += chunk.len() as u64;
        while !chunk.is_empty() {
            if self.held.len() == BLOCK {
                for (number, stripe) in self.held.chunks(STRIPE).enumerate() {
                    LongHasher::add(&mut self.lanes, stripe, number * 8);
                }
                for (number, lane) in self.lanes.iter_mut().enumerate() {
                    let key = secret(SECRET_BYTES - STRIPE + number * 8);
                    *lane = (*lane ^ *lane >> 47 ^ key).wrapping_mul(PRIME32[0]);
                }
                self.before.copy_from_slice(&self.held[BLOCK - STRIPE..]);
                self.held.clear();
            }
            let (now, later) = chunk.split_at(chunk.len().min(BLOCK - self.held.len()));
            self.held.extend_from_slice(now);
            chunk = later;
        }
    }

    fn finish(mut self) -> u64 {
        let whole = self.held.len().saturating_sub(1) / STRIPE;
        for (number, stripe) in self.held.chunks(STRIPE).take(whole).enumerate() {
            LongHasher::add(&mut self.lanes, stripe, number * 8);
        }
        let end = [&self.before[..], &self.held].concat();
        LongHasher::add(&mut self.lanes, &end[end.len() - STRIPE..], SECRET_BYTES - STRIPE - 7);
        let pairs = self.lanes.chunks(2).enumerate().map(|(number, lanes)| {
            fold(lanes[0] ^ secret(11 + number * 16), lanes[1] ^ secret(19 + number * 16))
        });
        avalanche(pairs.fold(self.len.wrapping_mul(PRIME64[0]), u64::wrapping_add))
    }
}

/// Hashes `len` bytes, which `read` supplies in consecutive chunks.
///
/// # Errors
/// Any error from `read`.
pub(crate) fn hash_of<E>(
    len: u64,
    read: impl FnOnce(&mut dyn FnMut(&[u8])) -> Result<(), E>,
) -> Result<u64, E> {
    if len <= SHORT_MAX as u64 {
        let mut all = Vec::with_capacity(SHORT_MAX);
        read(&mut |chunk| all.extend_from_slice(chunk))?;
        return Ok(short(&all));
    }
    let mut long = LongHasher::new();
    read(&mut |chunk| long.write(chunk))?;
    Ok(long.finish())
}
