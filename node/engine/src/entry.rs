//! The rules for applying an entry of the log. Every replica follows them: the one that proposed the entry, its
//! followers, and any that replays its log after a start. A rule that only one of them knew would make that replica
//! differ.

use std::fmt;

use cairn_protocol::op::{EntryHeader, EntryRef, OpError, OpRef};
use cairn_protocol::resp::Writer;

use crate::apply::{At, ENGINE_VERSION, Engine};
use crate::failure::Fatal;

/// The time and the seed that each operation of an entry gets.
#[derive(Clone, Copy, Debug)]
pub struct Sequence {
    next: At,
}

impl Sequence {
    /// Begins with the first operation.
    #[must_use]
    pub fn new(now_ms: u64, seed: u64) -> Sequence {
        Sequence { next: At { now_ms, seed } }
    }

    /// Those of the next operation.
    #[inline]
    #[must_use]
    pub fn at(&self) -> At {
        self.next
    }

    /// The next operation has been executed.
    #[inline]
    pub fn pass(&mut self) {
        self.next.seed = self.next.seed.wrapping_add(1);
    }
}

/// Whoever applies an entry that it has not proposed.
pub trait Executes {
    /// The engine, locked for writing.
    fn engine(&mut self) -> &mut Engine;

    /// Executes one of its operations.
    ///
    /// # Errors
    /// As [`Engine::apply`].
    fn execute(&mut self, op: &OpRef<'_>, at: &At) -> Result<(), Fatal> {
        self.engine().apply(op, at, &mut Writer::suppressed()).map(drop)
    }
}

impl Executes for &mut Engine {
    fn engine(&mut self) -> &mut Engine {
        self
    }
}

/// Why an entry could not be applied.
#[derive(Debug)]
pub enum Unapplied {
    /// It needs a version of the engine that this build does not have.
    Newer(u16),
    /// Its bytes are no operations.
    Damaged(OpError),
    /// An operation could not be executed.
    Failed(Fatal),
}

impl fmt::Display for Unapplied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unapplied::Newer(needed) => write!(
                f,
                "it asks for engine version {needed}, this build has {ENGINE_VERSION}: start a newer cairn"
            ),
            Unapplied::Damaged(damage) => damage.fmt(f),
            Unapplied::Failed(fatal) => fatal.fmt(f),
        }
    }
}

/// Executes the operations of an entry, with those in their place that it only named ([`Engine::unfold`]); returns how
/// many there were. [`Engine::finish_entry`] ends it.
///
/// # Errors
/// [`Unapplied`]: this replica must apply nothing more.
pub fn apply_entry(to: &mut impl Executes, entry: &EntryRef<'_>) -> Result<u64, Unapplied> {
    let EntryHeader { engine_version, now_ms, seed, .. } = *entry.header();
    if engine_version > ENGINE_VERSION {
        return Err(Unapplied::Newer(engine_version));
    }
    to.engine().begin_entry(engine_version);
    let (mut sequence, mut count) = (Sequence::new(now_ms, seed), 0);
    for op in entry.ops() {
        let op = op.map_err(Unapplied::Damaged)?;
        to.execute(&op, &sequence.at()).map_err(Unapplied::Failed)?;
        sequence.pass();
        count += 1;
    }
    Ok(count)
}
