//! Redis's persistence and replication commands (SAVE, REPLICAOF, FAILOVER and others). Unsupported
//! ones return an error that names the alternative.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Argv, Writer};

use super::replication::find_member;
use super::{Context, FollowUp, lossy};
use crate::stats::info::Snapshot;

/// A command that makes all writes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Save {
    /// SAVE. If the node maintains an RDB file, replies after writing it.
    Foreground,
    /// BGSAVE. Replies as soon as the data for the file is captured.
    Background,
    /// Only syncs the log, then sends the given reply.
    LogOnly(&'static str),
}

impl Save {
    pub(crate) fn reply(self) -> &'static str {
        match self {
            Save::Foreground => "OK",
            Save::Background => "Background saving started",
            Save::LogOnly(reply) => reply,
        }
    }
}

/// LASTSAVE
pub(super) fn last_save(snapshot: &Snapshot, w: &mut Writer<'_>) {
    w.int(i64::try_from(snapshot.saves().saved_at).unwrap_or(i64::MAX));
}

/// SAVE, BGSAVE [SCHEDULE], BGREWRITEAOF
pub(super) fn save(argv: Argv<'_>, save: Save) -> Result<FollowUp, WireError> {
    match argv.get(1) {
        Some(word) if !word.eq_ignore_ascii_case(b"schedule") || argv.len() > 2 => {
            Err(WireError::Syntax)
        }
        _ => Ok(FollowUp::Save(save)),
    }
}

/// REPLICAOF host port | NO ONE
pub(super) fn replica_of(
    cx: &Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    let is_no_one = argv[1].eq_ignore_ascii_case(b"no") && argv[2].eq_ignore_ascii_case(b"one");
    match is_no_one {
        true if cx.shared.first_replica().leads() => w.ok(),
        true => {
            return Err(WireError::Static(
                "ERR the nodes of this cluster elect their leader: send FAILOVER to the leader to \
                 transfer leadership",
            ));
        }
        false => {
            let (host, port) = (lossy(&argv[1]), lossy(&argv[2]));
            return Err(WireError::Custom(format!(
                "ERR Cairn cannot be a replica of Redis: `cairn import redis://{host}:{port}` \
                 copies its data and follows its writes"
            )));
        }
    }
    Ok(())
}

/// FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]
pub(super) fn failover(cx: &Context<'_>, argv: Argv<'_>) -> Result<FollowUp, WireError> {
    let words: Vec<Vec<u8>> = argv.iter().skip(1).map(<[u8]>::to_ascii_lowercase).collect();
    let (mut to, mut rest) = (None, words.iter().map(Vec::as_slice));
    while let Some(word) = rest.next() {
        match word {
            b"to" if to.is_none() => {
                let (Some(host), Some(port)) = (rest.next(), rest.next()) else {
                    return Err(WireError::Syntax);
                };
                to = Some(format!("{}:{}", lossy(host), lossy(port)));
            }
            b"force" if to.is_some() => {}
            b"timeout" => match rest.next().and_then(cairn_protocol::number::parse_i64) {
                Some(1..) => {}
                _ => return Err(WireError::Static("ERR FAILOVER timeout must be greater than 0")),
            },
            b"abort" if words.len() == 1 => {
                return Err(WireError::Static("ERR No failover in progress."));
            }
            _ => return Err(WireError::Syntax),
        }
    }
    let replica = cx.shared.first_replica();
    if replica.is_standalone() || replica.members().len() < 2 {
        return Err(WireError::Static("ERR FAILOVER requires connected replicas."));
    }
    if !replica.leads() {
        return Err(WireError::Static("ERR FAILOVER is not valid when server is a replica."));
    }
    let to = to.map(|to| find_member(&to, &replica.members())).transpose();
    match to.map_err(WireError::Custom)? {
        Some(node) if node == replica.status().node => {
            Err(WireError::Static("ERR this node is already the leader"))
        }
        to => Ok(FollowUp::TransferLeadership(to)),
    }
}

/// REPLCONF option value ...: only the options that `redis-cli --rdb` sends before SYNC.
pub(super) fn repl_conf(
    cx: &mut Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    if argv.len().is_multiple_of(2) {
        return Err(WireError::Syntax);
    }
    for at in (1..argv.len()).step_by(2) {
        match (&argv[at].to_ascii_lowercase()[..], &argv[at + 1]) {
            (b"capa", _) | (b"rdb-only", b"1") => {}
            (b"rdb-filter-only", _) => {
                return Err(WireError::Static(
                    "ERR Cairn sends only whole RDB files: FUNCTION DUMP returns the functions",
                ));
            }
            _ => return Err(refuse_replica(cx)),
        }
    }
    w.ok();
    Ok(())
}

/// Rejects a replication command and marks the client as a replica. A Redis replica then falls back
/// to SYNC, which must also be rejected.
pub(super) fn refuse_replica(cx: &mut Context<'_>) -> WireError {
    cx.session.is_replica = true;
    WireError::Static(
        "ERR Cairn does not speak Redis's replication: `cairn export` writes an RDB file, and nodes join \
         with --join",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saving_takes_the_words_that_redis_takes() {
        let ask = |words: &[&[u8]]| save(Argv::from(words), Save::Background);
        assert_eq!(ask(&[b"BGSAVE"]), Ok(FollowUp::Save(Save::Background)));
        assert_eq!(ask(&[b"BGSAVE", b"Schedule"]), Ok(FollowUp::Save(Save::Background)));
        assert!(ask(&[b"BGSAVE", b"now"]).is_err());
        assert!(ask(&[b"BGSAVE", b"schedule", b"now"]).is_err());
    }
}
