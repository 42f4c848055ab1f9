//! Node-to-node messages as plain structs. `node::raft` gives them their consensus semantics, and
//! [`super::wire`] encodes them.
//!
//! Fields of type [`Bytes`] are payload: they follow the head unencoded and are passed on
//! zero-copy. An [`Entry`] is sent with its id in the head and its bytes in the payload.

use bytes::Bytes;

use super::envelope::{FEATURES, VERSION};
pub use super::kinds::{Reply, Request};
use super::release::Release;
use crate::checksum::ChecksummedBytes;
use crate::ids::{ClusterId, LogIndex, NodeId, ShardId, Term};

/// A Raft vote: the term, the candidate, and whether a majority granted it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The term.
    pub term: Term,
    /// The candidate voted for; `None` before the first vote.
    pub node: Option<NodeId>,
    /// Whether the candidate has won the election for this term.
    pub committed: bool,
}

/// Identifies an entry in a shard's log by its term and index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogId {
    /// The term of the leader that proposed the entry.
    pub term: Term,
    /// The entry's index in the log.
    pub index: LogIndex,
}

/// The type of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A no-op, which a new leader appends first.
    Blank,
    /// Operations (`crate::op`).
    Operations,
    /// A membership change.
    Membership,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's term and index.
    pub id: LogId,
    /// The entry's type.
    pub kind: EntryKind,
    /// The bytes as stored in the log.
    pub payload: ChecksummedBytes,
}

/// A node and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's id.
    pub node: NodeId,
    /// The node's peer address as HOST:PORT, at most [`super::wire::TEXT_BYTES_MAX`] bytes.
    pub address: String,
}

/// The handshake message, used for both request and reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender.
    pub node: NodeId,
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The minimum and maximum supported protocol versions.
    pub versions: (u16, u16),
    /// The supported feature bits.
    pub features: u16,
    /// The sender's release. Release 0.1.0 reads this field and the next as unknown feature bits,
    /// and sends zeros.
    pub release: Release,
    /// The oldest release that the sender works with.
    pub oldest_peer: Release,
    /// The boot id of the sender's machine, or zeros.
    pub boot_id: [u8; 16],
    /// The connection class, defined by the transport; 0 in the reply.
    pub class: u8,
    /// The sender's advertised peer address, HOST:PORT; may be empty. Followed by a space and its
    /// client address, if it advertises one.
    pub address: String,
}

impl Hello {
    /// Returns this build's Hello, without a boot id, class or address.
    #[must_use]
    pub fn of_this_build(node: NodeId, cluster: ClusterId) -> Hello {
        Hello {
            node,
            cluster,
            versions: (VERSION, VERSION),
            features: FEATURES,
            release: Release::CURRENT,
            oldest_peer: Release::OLDEST_PEER,
            boot_id: [0; 16],
            class: 0,
            address: String::new(),
        }
    }

    /// Whether the sender supports a [feature](super::envelope::FEATURES).
    #[must_use]
    pub fn has_feature(&self, feature: u16) -> bool {
        self.features & feature != 0
    }

    /// Returns the sender's peer address, which may be empty.
    pub fn peer_address(&self) -> &str {
        self.address.split_once(' ').map_or(&self.address, |(peers, _)| peers)
    }

    /// Returns the sender's client address, if it advertised one.
    pub fn client_address(&self) -> Option<&str> {
        self.address.split_once(' ').map(|(_, clients)| clients)
    }
}

/// The discovery message of a node started with `--join`, used for both request and reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduce {
    /// The sender.
    pub member: Member,
    /// Number of nodes required to bootstrap a cluster (`--expect`).
    pub expect: u32,
    /// 1, or a checksum of the restore of which the sender holds a part.
    pub shards: u32,
    /// The sender's cluster, if it has joined one.
    pub cluster: ClusterId,
    /// The nodes discovered so far, including the sender.
    pub met: Vec<Member>,
}

/// A proposal to bootstrap a cluster, sent by the founding node. A node that has accepted the
/// proposal may send it back to ask for the outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapRequest {
    /// The new cluster's id.
    pub cluster: ClusterId,
    /// As in [`Introduce`].
    pub shards: u32,
    /// The initial members.
    pub members: Vec<Member>,
}

/// The reply to a bootstrap proposal: whether the receiver accepts being an initial member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootstrapReply {
    /// The cluster that the receiver belongs to or has accepted. Another id, or none, is a
    /// rejection.
    pub cluster: ClusterId,
}

/// A request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The joining node.
    pub member: Member,
    /// Its capacity in bytes (`--memory`).
    pub capacity_bytes: u64,
    /// Its zone, for replica placement; may be empty.
    pub zone: String,
    /// Whether the node has recorded on disk that it belongs to the cluster, which it must do
    /// before it is admitted. If this is false for an existing member's id, that member has lost
    /// its state.
    pub kept: bool,
}

/// The reply to a join request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// The requester is now a member.
    Accepted {
        /// The cluster's id.
        cluster: ClusterId,
        /// The cluster's members.
        members: Vec<Member>,
    },
    /// The request must go to the leader.
    Elsewhere {
        /// The leader, if one is known.
        leader: Option<Member>,
    },
    /// Rejected: the id belongs to a member, and the requester has lost that member's state.
    Lost,
}

/// One group's part of a heartbeat, equivalent to an empty AppendEntries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupHeartbeat {
    /// The shard whose Raft group this is for.
    pub shard: ShardId,
    /// The leader's vote.
    pub vote: Vote,
    /// The entry that the follower is known to have, if any.
    pub prev: Option<LogId>,
    /// The last committed entry.
    pub commit: Option<LogId>,
}

/// A combined heartbeat for all groups that the sender leads and the receiver follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Sequence number, per pair of nodes.
    pub sequence: u64,
    /// The sender's wall clock, for detecting clock skew.
    pub now_ms: u64,
    /// One heartbeat per group.
    pub groups: Vec<GroupHeartbeat>,
}

/// One group's part of a heartbeat reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupHeartbeatReply {
    /// The shard whose Raft group this is for.
    pub shard: ShardId,
    /// The local replica's reply; `None` if this node has no replica of the group.
    pub outcome: Option<AppendReply>,
}

/// The reply to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The heartbeat's sequence number.
    pub sequence: u64,
    /// The responder's wall clock.
    pub now_ms: u64,
    /// One reply per group, in request order.
    pub groups: Vec<GroupHeartbeatReply>,
}

/// A Raft AppendEntries request, which replicates entries to a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    /// The leader's vote.
    pub vote: Vote,
    /// The entry that precedes `entries`; `None` at the start of the log.
    pub prev: Option<LogId>,
    /// The last committed entry.
    pub commit: Option<LogId>,
    /// The entries, in order. Their total size is at most
    /// [`PAYLOAD_BYTES_MAX`](super::envelope::PAYLOAD_BYTES_MAX).
    pub entries: Vec<Entry>,
}

/// A follower's reply to AppendEntries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendReply {
    /// All entries were appended durably.
    Success,
    /// The entries up to this one were appended.
    Partial(Option<LogId>),
    /// The follower's log does not contain the preceding entry.
    Conflict,
    /// The follower has seen a higher term.
    HigherVote(Vote),
}

/// A RequestVote or PreVote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// The requested vote.
    pub vote: Vote,
    /// The last entry in the candidate's log.
    pub last: Option<LogId>,
    /// Whether this is a leadership transfer, which overrides the leader's lease.
    pub leadership_transfer: bool,
}

/// The reply to a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteReply {
    /// The responder's vote after handling the request.
    pub vote: Vote,
    /// Whether the vote was granted.
    pub granted: bool,
    /// The last entry of the responder's log.
    pub last: Option<LogId>,
}

/// A leadership transfer request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferLeader {
    /// The leader's vote.
    pub from: Vote,
    /// The successor.
    pub to: NodeId,
    /// The entry that the successor's log must contain.
    pub last: Option<LogId>,
}

/// The successor's reply to a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferReply {
    /// The successor is starting an election.
    Accepted,
    /// The successor's vote differs from the one in the request.
    VoteChanged {
        /// The vote in the request.
        expected: Vote,
        /// The successor's vote.
        actual: Vote,
    },
    /// The successor's log has not caught up.
    LogNotFlushed {
        /// The entry required by the request.
        expected: Option<LogId>,
        /// The successor's last entry.
        actual: Option<LogId>,
    },
}

/// Identifies a snapshot of a shard. A transfer with the same id resumes where it stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotId(pub [u8; 16]);

/// Starts a snapshot transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotBegin {
    /// The snapshot's id.
    pub id: SnapshotId,
    /// The leader's vote.
    pub vote: Vote,
    /// The last entry that the snapshot includes.
    pub last: Option<LogId>,
    /// The log id of the last membership entry that it includes.
    pub membership_at: Option<LogId>,
    /// Space that the receiver must reserve, in bytes.
    pub reserve_bytes: u64,
    /// The pool's description, as the store encodes it.
    pub head: Bytes,
}

/// A chunk of a snapshot, made of whole logical records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The snapshot's id.
    pub id: SnapshotId,
    /// The leader's vote.
    pub vote: Vote,
    /// The chunk's index, from 0.
    pub chunk: u64,
    /// Number of records in the chunk.
    pub records: u32,
    /// The encoded records.
    pub payload: Bytes,
}

/// Completes a snapshot transfer; the receiver installs the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotEnd {
    /// The snapshot's id.
    pub id: SnapshotId,
    /// The leader's vote.
    pub vote: Vote,
    /// Total number of chunks.
    pub chunks: u64,
}

/// The receiver's progress in a snapshot transfer: the reply to begin, chunk and end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// The receiver's vote. If it is higher than the sender's, the transfer is aborted.
    pub vote: Vote,
    /// The next chunk expected.
    pub next_chunk: u64,
    /// Whether the snapshot is installed.
    pub installed: bool,
}

/// Whether a forwarded batch writes or only reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardKind {
    /// Operations for the log.
    Write,
    /// Reads, answered by the leader.
    Read,
}

/// Client commands forwarded to the shard's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// Whether the batch writes.
    pub kind: ForwardKind,
    /// The client connection's id on the forwarding node; 0 if not needed.
    pub session: u64,
    /// The batch's sequence number within the session.
    pub sequence: u64,
    /// RESP version of the replies: 2 or 3.
    pub resp: u8,
    /// Flags defined by the forwarding layer.
    pub flags: u32,
    /// Number of commands in the payload.
    pub count: u32,
    /// The commands, encoded (`crate::op`).
    pub payload: Bytes,
}

/// The outcome of forwarded commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forwarded {
    /// The commands were executed.
    Done {
        /// Number of replies in the payload.
        count: u32,
        /// Flags defined by the forwarding layer.
        flags: u32,
        /// The replies in RESP, ready for the client.
        payload: Bytes,
    },
    /// Nothing was executed: this node is not the shard's leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
}

/// Requests the read index of the shard in the envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexRequest;

/// The reply to a read index request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadIndex {
    /// The entry that must be applied before reading.
    At(Option<LogId>),
    /// This node is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
}

/// A chunk of the [`pubsub`](super::pubsub) stream between two nodes. It may end in the middle of
/// an item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Messages {
    /// The stream id. A new stream starts whenever data may have been lost.
    pub stream: u64,
    /// Sequence number within the stream, from 0.
    pub sequence: u64,
    /// The chunk's bytes.
    pub payload: Bytes,
}

/// Acknowledges a chunk of the pub/sub stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessagesAck {
    /// Whether the chunk arrived in sequence. If not, it was dropped, and the sender must start a
    /// new stream.
    pub in_step: bool,
}

/// The reason why a node rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusedCode {
    /// An unsupported release, protocol version or feature.
    Version,
    /// The sender belongs to another cluster.
    Cluster,
    /// The sender or recipient id is wrong.
    Identity,
    /// The message is malformed.
    Malformed,
    /// The node is overloaded.
    Busy,
    /// The node cannot serve the request now: it lacks the shard, is not a member, or is shutting
    /// down.
    Unavailable,
    /// Processing the request failed.
    Failed,
    /// The sender was removed from the cluster.
    Removed,
}

/// A rejection, sent instead of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The machine-readable reason.
    pub code: RefusedCode,
    /// The human-readable reason.
    pub text: String,
}
