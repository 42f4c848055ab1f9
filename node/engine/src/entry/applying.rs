//! The single code path that applies a log entry. The leader, followers and log replay all use it,
//! so that replicas cannot diverge.
//!
//! Callers differ only in the source of the operations and the destination of the replies.

use std::fmt;

use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{LogIndex, Term};
use cairn_protocol::op::{EntryHeader, EntryRef, OpError, OpRef};
use cairn_protocol::resp::Writer;
use cairn_store::{Db, Key, StoreError};

use crate::base::compat::ENGINE_VERSION;
use crate::base::effects::Effects;
use crate::base::failure::Fatal;
use crate::base::seeded_rng::OpEnv;
use crate::entry::abort::{AbortedOp, OpPosition};
use crate::entry::engine::Engine;
use crate::entry::transaction::ReplyParts;
use crate::keyspace::prefetch::{PREFETCH_WINDOW, Prefetch, first_key};

/// Progress through the entry being applied.
#[derive(Clone, Copy, Debug)]
pub struct EntryApplier {
    term: Term,
    /// Position of the next operation.
    position: OpPosition,
    /// The timestamp shared by all operations, and the first operation's seed.
    first: OpEnv,
    engine_version: u16,
    evicts_afterwards: bool,
}

impl EntryApplier {
    /// Starts at the entry's first operation.
    ///
    /// # Errors
    /// [`ApplyError::Newer`].
    pub fn new(
        term: Term,
        index: LogIndex,
        header: &EntryHeader,
    ) -> Result<EntryApplier, ApplyError> {
        let EntryHeader { engine_version, now_ms, seed, evicts_afterwards, .. } = *header;
        if engine_version > ENGINE_VERSION {
            return Err(ApplyError::Newer(engine_version));
        }
        let (position, first) = (OpPosition { entry: index, op: 0 }, OpEnv { now_ms, seed });
        Ok(EntryApplier { term, position, first, engine_version, evicts_afterwards })
    }

    /// Creates a placeholder for serving a batch's reads when there is no entry.
    #[must_use]
    pub fn without_entry(first: OpEnv) -> EntryApplier {
        let position = OpPosition { entry: LogIndex(0), op: 0 };
        EntryApplier {
            term: Term(0),
            position,
            first,
            engine_version: ENGINE_VERSION,
            evicts_afterwards: false,
        }
    }

    /// Returns the entry's term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// The position of the next operation.
    #[must_use]
    pub fn position(&self) -> OpPosition {
        self.position
    }

    /// Returns the timestamp and seed for the next operation.
    #[inline]
    #[must_use]
    pub fn at(&self) -> OpEnv {
        OpEnv { seed: self.first.seed.wrapping_add(self.position.op.into()), ..self.first }
    }

    /// Executes the next operation, unless it is aborted, and writes its reply.
    ///
    /// # Errors
    /// [`ApplyError`]. The position does not advance, `w` is unchanged, and no events are published.
    /// The operation may be partially applied; only [`Engine::rewind`] restores a consistent state.
    #[inline]
    pub fn next(
        &mut self,
        engine: &mut Engine,
        op: &OpRef<'_>,
        key: Option<Key<'_>>,
        w: &mut Writer<'_>,
    ) -> Result<Effects, ApplyError> {
        self.next_in_parts(engine, op, key, w, None)
    }

    /// Like [`next`](Self::next), but can deliver a transaction's replies individually.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    #[inline(always)]
    pub fn next_in_parts(
        &mut self,
        engine: &mut Engine,
        op: &OpRef<'_>,
        key: Option<Key<'_>>,
        w: &mut Writer<'_>,
        parts: Option<ReplyParts<'_>>,
    ) -> Result<Effects, ApplyError> {
        if let Some(aborted) = AbortedOp::of(op).filter(|aborted| !engine.is_aborted(aborted.at)) {
            return Err(ApplyError::Executed(aborted));
        }
        engine.begin_entry(self.engine_version);
        engine.set_evicts_after(self.evicts_afterwards);
        engine.position = self.position.op;
        let start = w.position();
        engine.watches.events.open();
        // Skip deduplication for an aborted operation, since writing its dedup record may be what
        // failed.
        let applied = match op.dedup_id().filter(|_| !engine.is_aborted(self.position)) {
            None => self.execute(engine, op, key, w, parts),
            Some(once) => engine.execute_once((op, once), &self.at(), (w, parts), |engine, w| {
                self.execute(engine, op, key, w, None)
            }),
        };
        let effects = applied.map_err(|fatal| {
            w.truncate_to(start);
            engine.abort_operation();
            engine.watches.events.discard_open();
            ApplyError::Failed(fatal)
        })?;
        engine.watches.events.close();
        self.position.op += 1;
        Ok(effects)
    }

    #[inline(always)]
    fn execute(
        &self,
        engine: &mut Engine,
        op: &OpRef<'_>,
        key: Option<Key<'_>>,
        w: &mut Writer<'_>,
        parts: Option<ReplyParts<'_>>,
    ) -> Result<Effects, Fatal> {
        let Some(reply) = self.abort_error(engine, op) else {
            return engine.apply_in_parts(op, key, &self.at(), w, parts);
        };
        w.error(&reply);
        engine.skip(op, &self.at())
    }

    /// Advances past an operation whose speculative writes were [kept](Engine::keep_speculation).
    pub fn skip_kept(&mut self) {
        self.position.op += 1;
    }

    /// Returns the next operation's error reply if it is aborted.
    #[inline]
    pub fn abort_error(&self, engine: &Engine, op: &OpRef<'_>) -> Option<WireError> {
        if engine.aborted_ops.is_empty() {
            return None;
        }
        let own = engine.aborted_ops.iter().find(|(aborted, _)| aborted.at == self.position);
        let spoiled =
            || self.cascading_abort_error(engine).filter(|_| op.command == CommandId::InternalExec);
        own.map(|(aborted, _)| aborted.cause.reply()).or_else(spoiled)
    }

    /// Returns the error for the next script if its speculation saw an aborted operation's writes.
    #[inline]
    pub fn cascading_abort_error(&self, engine: &Engine) -> Option<WireError> {
        engine.aborted_ops.iter().any(|(aborted, _)| aborted.cascades_to(self.position)).then_some(
            WireError::Static(
                "TRYAGAIN an earlier command failed inside the server, so this one had no effect",
            ),
        )
    }

    /// Finishes the entry.
    ///
    /// # Errors
    /// The last dedup record could not be stored. No single operation is at fault, and the replica
    /// must stop applying.
    pub fn finish(&self, engine: &mut Engine) -> Result<(), Fatal> {
        engine.flush_dedup_record()?;
        engine.finish_entry(self.term, self.position.entry, self.first.now_ms);
        Ok(())
    }
}

/// Executes the operations of entries that this replica did not propose. Replies are discarded by
/// default.
pub trait OpExecutor {
    /// Returns the engine, locked for writing.
    fn engine(&mut self) -> &mut Engine;

    /// Executes the next operation, whose first key may be hashed already.
    ///
    /// # Errors
    /// As [`EntryApplier::next`].
    fn execute(
        &mut self,
        op: &OpRef<'_>,
        key: Option<Key<'_>>,
        applying: &mut EntryApplier,
    ) -> Result<(), ApplyError> {
        applying.next(self.engine(), op, key, &mut Writer::suppressed()).map(drop)
    }
}

impl OpExecutor for &mut Engine {
    fn engine(&mut self) -> &mut Engine {
        self
    }
}

/// Why an entry could not be applied.
#[derive(Debug)]
pub enum ApplyError {
    /// The entry requires an engine version that this build does not support.
    Newer(u16),
    /// Its operations cannot be decoded.
    Corrupt(OpError),
    /// An operation could not be executed.
    Failed(Fatal),
    /// It aborts an operation that this replica has already executed.
    Executed(AbortedOp),
}

impl fmt::Display for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ApplyError::Newer(needed) => write!(
                f,
                "it asks for engine version {needed}, this build has {ENGINE_VERSION}: start a newer cairn"
            ),
            ApplyError::Corrupt(corruption) => corruption.fmt(f),
            ApplyError::Failed(fatal) => fatal.fmt(f),
            ApplyError::Executed(aborted) => {
                write!(f, "it declares {} void, which was executed here", aborted.at)
            }
        }
    }
}

impl From<Fatal> for ApplyError {
    fn from(fatal: Fatal) -> ApplyError {
        ApplyError::Failed(fatal)
    }
}

/// Executes an entry's remaining operations, stopping before `until`. The entry must be
/// [expanded](Engine::expand_staged).
///
/// # Errors
/// As [`EntryApplier::next`].
pub fn apply_entry(
    to: &mut impl OpExecutor,
    entry: &EntryRef<'_>,
    applying: &mut EntryApplier,
    until: Option<OpPosition>,
) -> Result<(), ApplyError> {
    let mut ops = entry.ops().skip(applying.position.op as usize).peekable();
    while ops.peek().is_some() {
        // Prefetch a window of keys, so that their cache misses overlap.
        let (mut window, mut keys, engine) =
            ([None; PREFETCH_WINDOW], Prefetch::default(), to.engine());
        for place in &mut window {
            let Some(Ok(op)) = ops.next_if(Result::is_ok) else { break };
            let key = first_key(op.command.spec(), op.argv()).map(|key| engine.hash(key));
            keys.extend(key.map(|key| (Db(op.db), key)));
            *place = Some((op, key));
        }
        keys.fetch(engine.store().view(), engine.recency());
        for (op, key) in window.iter().map_while(Option::as_ref) {
            if until == Some(applying.position) {
                return Ok(());
            }
            to.execute(op, *key, applying)?;
        }
        if until == Some(applying.position) {
            break;
        }
        ops.next_if(Result::is_err).transpose().map_err(ApplyError::Corrupt)?;
    }
    Ok(())
}

impl Engine {
    /// Rolls back to the end of the pool's last epoch, then runs `replay` to reapply entries with
    /// notifications suppressed.
    ///
    /// # Errors
    /// As [`Store::rewind`](cairn_store::Store::rewind).
    pub fn rewind<T>(&mut self, replay: impl FnOnce(&mut Engine) -> T) -> Result<T, StoreError> {
        self.store.rewind()?;
        self.reset_entry_state();
        self.reload_from_store();
        self.set_muted(true);
        let replayed = replay(self);
        // Discard the messages that replayed scripts published. They are queued even while
        // notifications are suppressed.
        drop(self.watches.events.take());
        self.set_muted(false);
        Ok(replayed)
    }
}
