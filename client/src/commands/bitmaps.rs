//! Bitmap commands.

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::List;

/// The unit of range offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BitUnit {
    /// Bytes.
    #[default]
    Byte,
    /// Bits.
    Bit,
}

/// An inclusive range of a string. Negative offsets count from the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitRange {
    /// The first offset.
    pub start: i64,
    /// The last offset.
    pub end: i64,
    /// The unit of both offsets.
    pub unit: BitUnit,
}

impl BitRange {
    fn add_to(self, cmd: Cmd) -> Cmd {
        cmd.int(self.start).int(self.end).flag("BIT", self.unit == BitUnit::Bit)
    }
}

/// A BITOP operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitOp {
    /// Bitwise AND.
    And,
    /// Bitwise OR.
    Or,
    /// Bitwise XOR.
    Xor,
    /// Bitwise NOT of a single source.
    Not,
    /// Bits set only in the first source. This and the following need Redis 8.2.
    Diff,
    /// Bits set in any other source, but not in the first.
    Diff1,
    /// Bits set in the first source and in at least one other.
    AndOr,
    /// Bits set in exactly one source.
    One,
}

/// An integer field within a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitField {
    /// Whether the field is a signed integer.
    pub is_signed: bool,
    /// Width in bits: at most 64, or 63 if unsigned.
    pub bits: u8,
    /// Offset in bits.
    pub offset: u64,
}

/// Overflow behaviour of a bit field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// Wrap around.
    #[default]
    Wrap,
    /// Clamp to the field's minimum or maximum.
    Saturate,
    /// Skip the write and return `None`.
    Fail,
}

/// A BITFIELD operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitFieldOp {
    /// Returns the field's value.
    Get(BitField),
    /// Sets the field and returns its old value.
    Set(BitField, i64, Overflow),
    /// Increments the field and returns its new value.
    Add(BitField, i64, Overflow),
}

impl BitFieldOp {
    fn add_to(self, cmd: Cmd) -> Cmd {
        let (word, field, value) = match self {
            Self::Get(field) => ("GET", field, None),
            Self::Set(field, value, overflow) => ("SET", field, Some((value, overflow))),
            Self::Add(field, value, overflow) => ("INCRBY", field, Some((value, overflow))),
        };
        let cmd = match value {
            None => cmd,
            Some((_, Overflow::Wrap)) => cmd.arg("OVERFLOW").arg("WRAP"),
            Some((_, Overflow::Saturate)) => cmd.arg("OVERFLOW").arg("SAT"),
            Some((_, Overflow::Fail)) => cmd.arg("OVERFLOW").arg("FAIL"),
        };
        let sign = if field.is_signed { 'i' } else { 'u' };
        let cmd = cmd.arg(word).arg(format!("{sign}{}", field.bits)).uint(field.offset);
        match value {
            Some((value, _)) => cmd.int(value),
            None => cmd,
        }
    }
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// SETBIT: returns the previous bit. The string grows as needed.
    pub async fn set_bit(
        &self,
        key: impl AsRef<[u8]>,
        offset: u64,
        bit: bool,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("SETBIT").arg(key).uint(offset).uint(bit.into())).await
    }

    /// GETBIT: bits past the end of the string are zero.
    pub async fn get_bit(&self, key: impl AsRef<[u8]>, offset: u64) -> Result<bool, Error> {
        self.call(Cmd::new("GETBIT").arg(key).uint(offset)).await
    }

    /// BITCOUNT: returns the number of set bits.
    pub async fn bit_count(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("BITCOUNT").arg(key)).await
    }

    /// BITCOUNT within a range.
    pub async fn bit_count_in(&self, key: impl AsRef<[u8]>, range: BitRange) -> Result<u64, Error> {
        self.call(range.add_to(Cmd::new("BITCOUNT").arg(key))).await
    }

    /// BITPOS: returns the position of the first bit equal to `bit`. In a string of all ones, the
    /// first zero is just past the end.
    pub async fn bit_pos(&self, key: impl AsRef<[u8]>, bit: bool) -> Result<Option<u64>, Error> {
        self.call(Cmd::new("BITPOS").arg(key).uint(bit.into())).await.map(bit_position)
    }

    /// BITPOS within a range.
    pub async fn bit_pos_in(
        &self,
        key: impl AsRef<[u8]>,
        bit: bool,
        range: BitRange,
    ) -> Result<Option<u64>, Error> {
        self.call(range.add_to(Cmd::new("BITPOS").arg(key).uint(bit.into())))
            .await
            .map(bit_position)
    }

    /// BITOP: stores the result in `destination` and returns its length, which equals the longest
    /// source's.
    pub async fn bit_op(
        &self,
        op: BitOp,
        destination: impl AsRef<[u8]>,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        let word = match op {
            BitOp::And => "AND",
            BitOp::Or => "OR",
            BitOp::Xor => "XOR",
            BitOp::Not => "NOT",
            BitOp::Diff => "DIFF",
            BitOp::Diff1 => "DIFF1",
            BitOp::AndOr => "ANDOR",
            BitOp::One => "ONE",
        };
        self.call(Cmd::new("BITOP").arg(word).arg(destination).args(keys)).await
    }

    /// BITFIELD: returns the result of each operation, in order.
    pub async fn bit_field(
        &self,
        key: impl AsRef<[u8]>,
        parts: impl IntoIterator<Item = BitFieldOp>,
    ) -> Result<Vec<Option<i64>>, Error> {
        let cmd = Cmd::new("BITFIELD").arg(key);
        let cmd = parts.into_iter().fold(cmd, |cmd, part| part.add_to(cmd));
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// BITFIELD_RO: returns the values of the fields.
    pub async fn bit_fields(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = BitField>,
    ) -> Result<Vec<i64>, Error> {
        let cmd = Cmd::new("BITFIELD_RO").arg(key);
        let cmd = fields.into_iter().fold(cmd, |cmd, field| BitFieldOp::Get(field).add_to(cmd));
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }
}

/// Converts a BITPOS reply, in which -1 means not found.
fn bit_position(place: i64) -> Option<u64> {
    u64::try_from(place).ok()
}
