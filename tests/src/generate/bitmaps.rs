//! Generates bitmap commands.

use crate::rng::Rng;

use super::{Family, NUMBERS, key_of, known_argument};

pub const FAMILY: Family = Family {
    common: COMMON,
    rare: &[],
    keys: &[b"bits", b"bits:2", b"{t}bits"],
    argument,
    special: |_| Vec::new(),
};

const COMMON: &[&str] = &[
    "SETBIT bits bitplace 0|1|1|1|2|odd",
    "SETBIT bits bitplace 0|1|1|1",
    "GETBIT bits bitplace",
    "BITCOUNT bits",
    "BITCOUNT bits index index BYTE|BIT|BIT|-|WHAT",
    "BITPOS bits 0|1 index|- index|-",
    "BITPOS bits 0|1|odd index index BYTE|BIT|BIT|WHAT",
    "BITOP AND|OR|XOR|NOT bits bits",
    "BITOP AND|OR|XOR|NAND bits bits bits bits|-",
    "BITFIELD bits GET=bittype=fieldplace+ SET=bittype=fieldplace=bitvalue|-",
    "BITFIELD bits SET=bittype=fieldplace=bitvalue+ GET=bittype=fieldplace|-",
    "BITFIELD bits OVERFLOW=SAT|OVERFLOW=FAIL|OVERFLOW=WRAP|OVERFLOW=WHAT|- INCRBY=bittype=fieldplace=bitvalue+ \
     OVERFLOW=FAIL|OVERFLOW=SAT|- SET=bittype=fieldplace=bitvalue|-",
    "BITFIELD_RO bits GET=bittype=fieldplace+ SET=u8=0=1|-|-|-",
    "SET bits value",
    "GET bits",
    "STRLEN bits",
    "OBJECT ENCODING bits",
];

const PLACES: &[&str] =
    &["0", "1", "7", "8", "63", "64", "100", "1000", "130943", "130944", "200000"];
const REFUSED: &[&str] = &["-1", "4294967296", "9223372036854775808", "x", "", "01", "#x"];
const WRONG_TYPES: &[&str] = &["u64", "i65", "u0", "x8", "u", "", "U8", "u08"];

fn argument(rng: &mut Rng, name: &str) -> Option<Vec<u8>> {
    Some(match name {
        "bits" if rng.once_in(4) => known_argument(rng, "key"),
        "bits" => key_of(rng, &FAMILY),
        "bitplace" | "fieldplace" if rng.once_in(30) => rng.pick(REFUSED).as_bytes().to_vec(),
        "fieldplace" if rng.once_in(4) => format!("#{}", rng.below(300)).into_bytes(),
        "bitplace" | "fieldplace" => rng.pick(PLACES).as_bytes().to_vec(),
        "bittype" if rng.once_in(40) => rng.pick(WRONG_TYPES).as_bytes().to_vec(),
        "bittype" if rng.once_in(2) => rng.pick(&["u8", "i8", "i64", "u63"]).as_bytes().to_vec(),
        "bittype" => format!("{}{}", rng.pick(&["u", "i"]), 1 + rng.below(63)).into_bytes(),
        "bitvalue" if rng.once_in(3) => rng.pick(NUMBERS).as_bytes().to_vec(),
        "bitvalue" => (rng.below(600) as i64 - 300).to_string().into_bytes(),
        _ => return None,
    })
}
