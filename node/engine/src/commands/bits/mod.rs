//! Bitmap commands.

mod bitcount_bitpos;
mod bitfield;
mod bitop;
mod setbit_getbit;

pub(super) use bitcount_bitpos::{bitcount, bitpos};
pub(super) use bitfield::{bitfield, bitfield_ro};
pub(super) use bitop::bitop;
pub(super) use setbit_getbit::{getbit, setbit};

use cairn_protocol::command::CommandId;
use cairn_protocol::number::parse_i64;
use cairn_protocol::op::OpRef;

use crate::base::failure::{Failure, Outcome};
use crate::values::string;

/// Maximum string length in bits.
const BITS_MAX: u64 = string::LEN_BYTES_MAX * 8;
const INVALID_OFFSET: &str = "ERR bit offset is not an integer or out of range";

/// Parses a bit offset. As in Redis, `proto-max-bulk-len` bounds it.
fn parse_offset(text: &[u8]) -> Outcome<u64> {
    let offset = parse_i64(text).and_then(|offset| u64::try_from(offset).ok());
    offset.filter(|offset| *offset < BITS_MAX).ok_or(Failure::reply(INVALID_OFFSET))
}

/// Returns the string length in bytes that a SETBIT or BITFIELD needs, or 0 if it writes nothing.
pub(crate) fn required_len(op: &OpRef<'_>) -> u64 {
    let argv = op.argv();
    match op.command {
        CommandId::SetBit => {
            argv.get(2).and_then(|text| parse_offset(text).ok()).map_or(0, |bit| bit / 8 + 1)
        }
        _ => bitfield::parse(argv).map_or(0, |operations| bitfield::required_len(&operations)),
    }
}
