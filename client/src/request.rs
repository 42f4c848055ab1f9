//! A group of commands sent together, and their `CAIRN.ONCE` and `CAIRN.IN` prefixes. No I/O.

use std::sync::Arc;

use cairn_protocol::command::AnsweredBy;
use cairn_protocol::resp::{Proto, Writer};

use crate::cmd::Cmd;
use crate::database_id::DatabaseId;
use crate::request_ids::Stamp;
use crate::retry::Effect;

/// Maximum number of commands per pipeline that carry a `CAIRN.ONCE` stamp. More could exhaust the
/// shard's space for dedup records, which all clients share.
const STAMPED_MAX: usize = 4096;

/// Commands that are sent together. Shared by the caller and the connection, so retries need no
/// copy.
#[derive(Debug)]
pub(crate) struct Request {
    cmds: Cmds,
    /// The target database. `None` means the one that the connection has selected.
    pub(crate) database: Option<DatabaseId>,
    pub(crate) effect: Effect,
    /// Whether this is a transaction: the first command is MULTI and the last one ends it.
    pub(crate) is_transaction: bool,
    /// One past the index of the last write command.
    writes_end: usize,
}

#[derive(Debug)]
enum Cmds {
    /// A single command, stored inline to avoid an allocation.
    One([Cmd; 1]),
    Many(Vec<Cmd>),
}

impl Request {
    pub(crate) fn one(database: Option<DatabaseId>, cmd: Cmd) -> Arc<Self> {
        Self::new(database, Cmds::One([cmd]), false)
    }

    pub(crate) fn pipeline(database: Option<DatabaseId>, cmds: Vec<Cmd>) -> Arc<Self> {
        Self::new(database, Cmds::Many(cmds), false)
    }

    pub(crate) fn transaction(database: Option<DatabaseId>, mut cmds: Vec<Cmd>) -> Arc<Self> {
        cmds.insert(0, Cmd::new("MULTI"));
        cmds.push(Cmd::new("EXEC"));
        Self::new(database, Cmds::Many(cmds), true)
    }

    /// Returns this transaction with DISCARD instead of EXEC. With the same stamp, it fetches
    /// EXEC's recorded reply.
    pub(crate) fn discarded(&self) -> Arc<Self> {
        let mut cmds = self.cmds().to_vec();
        cmds.pop();
        cmds.push(Cmd::new("DISCARD"));
        Self::new(self.database.clone(), Cmds::Many(cmds), true)
    }

    fn new(database: Option<DatabaseId>, cmds: Cmds, is_transaction: bool) -> Arc<Self> {
        let (mut effect, mut writes_end) = (Effect::Read, 0);
        let request = Self { cmds, database, effect, is_transaction, writes_end };
        for (at, own) in request.user_cmds().iter().map(Effect::of).enumerate() {
            if own != Effect::Read {
                (effect, writes_end) = (effect.max(own), at + 1);
            }
        }
        Arc::new(Self { effect, writes_end, ..request })
    }

    pub(crate) fn cmds(&self) -> &[Cmd] {
        match &self.cmds {
            Cmds::One(one) => one,
            Cmds::Many(many) => many,
        }
    }

    /// Returns the commands without the enclosing MULTI and EXEC.
    pub(crate) fn user_cmds(&self) -> &[Cmd] {
        match self.cmds() {
            [_, queued @ .., _] if self.is_transaction => queued,
            all => all,
        }
    }

    /// Whether the request writes, and a stamp makes all its writes safe to retry.
    pub(crate) fn wants_stamp(&self) -> bool {
        let is_covered = |cmd| is_deduplicable(cmd) || Effect::of(cmd) == Effect::Read;
        let fits = self.is_transaction || self.writes_end <= STAMPED_MAX;
        self.effect != Effect::Read && fits && self.user_cmds().iter().all(is_covered)
    }

    /// Whether the command at index `at` gets the `CAIRN.ONCE` prefix. Reads that precede a write
    /// get it too, since a retried read would otherwise see that later write.
    pub(crate) fn carries_stamp(&self, at: usize) -> bool {
        if self.is_transaction {
            return at + 1 == self.cmds().len();
        }
        at < self.writes_end && is_deduplicable(&self.cmds()[at])
    }

    /// Appends the bytes that go before a command's [`Cmd::body`].
    pub(crate) fn encode_head(&self, at: usize, stamp: Option<&Stamp>, out: &mut Vec<u8>) {
        let is_frame = self.is_transaction && (at == 0 || at + 1 == self.cmds().len());
        let database = self.database.as_ref().filter(|_| !is_frame);
        let stamp = stamp.filter(|_| self.carries_stamp(at));
        let mut out = Writer::new(out, Proto::Resp2);
        out.array(self.cmds()[at].count() + stamp.map_or(0, |_| 3) + database.map_or(0, |_| 2));
        if let Some(stamp) = stamp {
            stamp.encode(if is_frame { 0 } else { at }, &mut out);
        }
        if let Some(database) = database {
            out.bulk(b"CAIRN.IN");
            database.with_text(|text| out.bulk(text));
        }
    }
}

/// Whether the server can deduplicate retries of `cmd`. It records replies only for non-blocking
/// commands that a shard executes.
fn is_deduplicable(cmd: &Cmd) -> bool {
    cmd.spec().is_some_and(|spec| spec.answered_by != AnsweredBy::Server && !cmd.may_block(spec))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_and_preceding_reads_are_stamped() {
        let rows: [(_, _, &[usize]); 8] = [
            (false, "GET k", &[]),
            (false, "GET k,PING,EVAL s 0,GET k", &[0, 2]),
            (false, "INCR k,PUBLISH c m", &[]),
            (false, "BLPOP k 0", &[]),
            (false, "XREADGROUP GROUP g c BLOCK 0 STREAMS k >", &[]),
            (false, "XREADGROUP GROUP g c STREAMS k >", &[0]),
            (true, "INCR k,GET k", &[3]),
            (true, "GET k", &[]),
        ];
        for (is_transaction, text, wanted) in rows {
            let make = if is_transaction { Request::transaction } else { Request::pipeline };
            let request = make(None, text.split(',').map(Cmd::new).collect());
            let stamped = (0..request.cmds().len())
                .filter(|at| request.wants_stamp() && request.carries_stamp(*at));
            assert_eq!(stamped.collect::<Vec<_>>(), wanted, "{text}");
        }
    }
}
