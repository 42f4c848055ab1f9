//! A member's persistent vote: its term and candidate.
//!
//! A standalone node votes for itself in a new term at each start, so that two runs never write
//! different entries with the same term and index.
//!
//! ```text
//!  0  1  version: 1
//!  1  1  1 if a majority granted it, so that the candidate leads the term; else 0
//!  2  6  reserved
//!  8  8  term, little-endian
//! 16  8  the node voted for, little-endian
//! 24 16  the machine's boot id when the vote was cast
//! ```

use cairn_protocol::ids::{NodeId, ShardId, Term};
use cairn_store::log::Log;

const VERSION: u8 = 1;
const BYTES: usize = 40;

/// A persisted Raft vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The term it was cast in.
    pub term: Term,
    /// The candidate.
    pub node: NodeId,
    /// Whether a majority granted it, so that `node` leads the term.
    pub committed: bool,
    /// The machine's boot id, or zeros.
    pub boot_id: [u8; 16],
}

impl Vote {
    /// Encodes the vote for the log.
    pub fn encode(&self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        bytes[0] = VERSION;
        bytes[1] = u8::from(self.committed);
        bytes[8..16].copy_from_slice(&self.term.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.node.0.to_le_bytes());
        bytes[24..].copy_from_slice(&self.boot_id);
        bytes
    }

    /// Decodes the output of [`Vote::encode`]. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Vote> {
        let bytes: &[u8; BYTES] = bytes.try_into().ok()?;
        if bytes[0] != VERSION || bytes[1] > 1 || bytes[2..8] != [0; 6] {
            return None;
        }
        let word = |at: usize| -> Option<u64> {
            bytes.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes)
        };
        let boot_id = bytes[24..].try_into().ok()?;
        let (term, node) = (Term(word(8)?), NodeId(word(16)?));
        Some(Vote { term, node, committed: bytes[1] == 1, boot_id })
    }
}

/// Checks that a member still has its votes and acknowledged entries. Rejoining under its id
/// without them could produce a false majority. `is_empty`: it was a voter and has no data.
/// `is_lazy`: it acknowledged entries before syncing, so a reboot may have lost them.
///
/// # Errors
/// A message with the loss and the remedy.
pub fn check_no_data_loss(
    is_empty: bool,
    vote: Option<Vote>,
    boot_id: [u8; 16],
    is_lazy: bool,
) -> Result<(), String> {
    const REJOIN: &str = "let it join again as a new member: start it with an empty --dir (move what \
                          lies there aside first)";
    if is_empty {
        return Err(format!(
            "this node was a voter of its cluster, and its pool and log are gone: {REJOIN}"
        ));
    }
    let was = vote.map_or(boot_id, |vote| vote.boot_id);
    if is_lazy && was != boot_id && was != [0; 16] && boot_id != [0; 16] {
        return Err(format!(
            "the machine was rebooted since this member last ran, with --durability everysec: the \
             last second of acknowledged writes may be lost. {REJOIN}. If the machine kept \
             running, and only this node's container was restarted, or if a majority of the \
             members went down with it and none has newer data: start it once with --durability \
             always, which accepts the existing data as complete"
        ));
    }
    Ok(())
}

/// Rewrites the stored vote with the current boot id, so that the next reboot is detected.
///
/// # Errors
/// A lazily synced log could not be flushed.
pub fn update_boot_id(log: &Log, shard: ShardId, boot_id: [u8; 16]) -> Result<(), String> {
    let vote = log.vote(shard).as_deref().and_then(Vote::decode);
    let Some(vote) = vote.filter(|vote| vote.boot_id != boot_id) else { return Ok(()) };
    // Any later durable write also covers this one.
    log.save_vote(shard, &Vote { boot_id, ..vote }.encode(), Box::new(drop));
    if log.is_lazy() {
        log.flush().map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_reads_back_and_nothing_else_does() {
        let vote =
            Vote { term: Term(7), node: NodeId(u64::MAX), committed: true, boot_id: [3; 16] };
        assert_eq!(Vote::decode(&vote.encode()), Some(vote));
        let mut bytes = vote.encode();
        assert_eq!(Vote::decode(&bytes[..39]), None);
        bytes[1] = 2;
        assert_eq!(Vote::decode(&bytes), None);
        bytes[1] = 0;
        assert_eq!(Vote::decode(&bytes), Some(Vote { committed: false, ..vote }));
        bytes[0] = 2;
        assert_eq!(Vote::decode(&bytes), None);
    }

    #[test]
    fn a_member_that_lost_acknowledged_state_cannot_rejoin() {
        let vote = |boot| Vote { term: Term(7), node: NodeId(1), committed: true, boot_id: boot };
        let kept = |vote, boot, is_lazy| check_no_data_loss(false, vote, boot, is_lazy);
        assert!(check_no_data_loss(true, None, [1; 16], false).is_err());
        let reason = kept(Some(vote([2; 16])), [1; 16], true).expect_err("rebooted");
        assert!(reason.contains("--durability always"), "{reason}");
        for (vote, boot, is_lazy) in [
            (None, [1; 16], true),
            (Some(vote([1; 16])), [1; 16], true),
            (Some(vote([2; 16])), [1; 16], false),
            (Some(vote([0; 16])), [1; 16], true),
            (Some(vote([2; 16])), [0; 16], true),
        ] {
            assert_eq!(kept(vote, boot, is_lazy), Ok(()), "{vote:?} {boot:?} {is_lazy}");
        }
    }
}
