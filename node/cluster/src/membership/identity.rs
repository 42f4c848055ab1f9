//! A node's identity: generated at its first start in a cluster, stored in `--dir`, and never
//! reused.
//!
//! `node.json` holds the node id, the cluster id once known, and the founding members if the node
//! is one. A node that loses the file is a new node.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use cairn_host::{atomic_file, entropy};
use cairn_protocol::cluster::message::{BootstrapRequest, Member};
use cairn_protocol::ids::{ClusterId, NodeId};
use cairn_replica::recovery::STANDALONE_NODE;
use serde_json::{Value, json};

/// Name of the identity file in `--dir`.
pub const FILE: &str = "node.json";
/// Contents of the file during a restore. No build starts a node on it.
const UNFINISHED: &str = "{\"unfinished\": \"a backup is being restored here\"}\n";
const VERSION: u64 = 1;

/// The seed of a restored shard until its node has joined. No node has this id, so none creates the
/// shard empty.
pub const RESTORED_SEED: NodeId = NodeId(0);

/// A restore that is divided among the nodes 1 to `count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredParts {
    /// The number of parts.
    pub count: u16,
    /// A checksum of the restore point and its division.
    pub checksum: u32,
}

/// A node's persistent identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// The node's cluster, or [`ClusterId::NONE`].
    pub cluster: ClusterId,
    /// The cluster's founding members, if this node is one.
    pub first: Vec<Member>,
    /// The cluster that this node promised to found, while the outcome is unknown. It must not
    /// found another.
    pub promised: Option<BootstrapRequest>,
    /// Whether the node has ever been a voter. If so, it must not rejoin after losing its Raft
    /// state (votes and acknowledged entries).
    pub has_voted: bool,
    /// The restore of which this node holds a part, until the parts have founded their cluster.
    pub restored: Option<RestoredParts>,
}

/// Generates a random cluster id.
pub fn new_cluster() -> ClusterId {
    let id = u128::from(entropy::random_u64()) << 64 | u128::from(entropy::random_u64()) | 1;
    ClusterId(id.to_le_bytes())
}

/// Whether `dir` belongs to a current or joining cluster member.
pub fn is_in(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

/// Marks `dir` as being restored, which prevents a node from starting on it.
///
/// # Errors
/// The file cannot be written.
pub fn mark_unfinished(dir: &Path) -> io::Result<()> {
    atomic_file::write(&dir.join(FILE), UNFINISHED)
}

/// Whether `dir` holds an incomplete restore.
pub fn is_unfinished(dir: &Path) -> bool {
    fs::read_to_string(dir.join(FILE)).is_ok_and(|text| text == UNFINISHED)
}

/// Durably removes the identity, which makes `dir` a standalone node's.
///
/// # Errors
/// The file cannot be removed.
pub fn remove(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(FILE))?;
    File::open(dir)?.sync_all()
}

/// A node's identity and the file that persists it.
#[derive(Debug)]
pub struct IdentityFile {
    path: PathBuf,
    /// The persisted identity.
    pub identity: Identity,
}

impl IdentityFile {
    /// Loads the identity stored in `dir`, if any.
    ///
    /// # Errors
    /// The file is unreadable or malformed.
    pub fn find(dir: &Path) -> Result<Option<IdentityFile>, String> {
        let path = dir.join(FILE);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
        };
        if text == UNFINISHED {
            return Err(format!(
                "a restore into {} did not finish: run it again, or start with an empty --dir",
                dir.display()
            ));
        }
        let identity = parse(&text).ok_or_else(|| {
            format!(
                "{} is not the identity of a node that this build can read: restore it, or start a \
                 new node with an empty --dir",
                path.display()
            )
        })?;
        Ok(Some(IdentityFile { path, identity }))
    }

    /// Loads the identity in `dir`, or creates and persists one with the `given` or a random id.
    ///
    /// # Errors
    /// As [`IdentityFile::find`], or the file cannot be written.
    pub fn load_or_create(dir: &Path, given: Option<NodeId>) -> Result<IdentityFile, String> {
        if let Some(found) = IdentityFile::find(dir)? {
            if found.identity.promised.is_some() {
                // Make the stored promise durable before repeating it to peers: an earlier run may
                // have crashed between renaming the file and syncing the directory. (For a member,
                // the log syncs the directory before anything is sent.)
                let synced = File::open(dir).and_then(|dir| dir.sync_all());
                synced.map_err(|error| format!("cannot sync {}: {error}", dir.display()))?;
            }
            return Ok(found);
        }
        let identity = Identity {
            // Nonzero because 0 means no node, and 63 bits because other programs parse ids as
            // signed.
            node: given.unwrap_or_else(|| NodeId(entropy::random_u64() >> 1 | 1)),
            cluster: ClusterId::NONE,
            first: Vec::new(),
            promised: None,
            has_voted: false,
            restored: None,
        };
        let mut file = IdentityFile { path: dir.join(FILE), identity: identity.clone() };
        file.persist(identity)?;
        Ok(file)
    }

    /// Creates, without persisting it, the identity of a node that starts a new cluster.
    pub fn for_new_cluster(dir: &Path, node: NodeId) -> IdentityFile {
        let identity = Identity {
            node,
            cluster: new_cluster(),
            first: Vec::new(),
            promised: None,
            has_voted: true,
            restored: None,
        };
        IdentityFile { path: dir.join(FILE), identity }
    }

    /// Creates, without persisting it, the identity of a node that holds one part of a restore.
    pub fn for_restored_part(dir: &Path, node: NodeId, restored: RestoredParts) -> IdentityFile {
        let identity = Identity {
            node,
            cluster: ClusterId::NONE,
            first: Vec::new(),
            promised: None,
            // Only part 1 starts as a member of the first shard.
            has_voted: node == STANDALONE_NODE,
            restored: Some(restored),
        };
        IdentityFile { path: dir.join(FILE), identity }
    }

    /// Deletes the identity file if the node never joined a cluster.
    ///
    /// # Errors
    /// The node is needed to bootstrap a cluster, or the file cannot be deleted.
    pub fn drop_unless_member(self) -> Result<Option<IdentityFile>, String> {
        if !self.identity.cluster.is_none() {
            return Ok(Some(self));
        }
        if let Some(RestoredParts { count, .. }) = self.identity.restored {
            return Err(format!(
                "--dir holds only part {}/{count} of a restore: give --join with the peer \
                 addresses of all parts",
                self.identity.node
            ));
        }
        if self.identity.promised.is_some() {
            return Err(format!(
                "this node agreed to bootstrap a cluster, which may exist by now: start it with \
                 its previous --join or, if that cluster never formed, remove {} first",
                self.path.display()
            ));
        }
        let failed = |error| format!("cannot remove {}: {error}", self.path.display());
        fs::remove_file(&self.path).map_err(failed)?;
        tracing::info!("this node previously tried to join a cluster, and is now standalone");
        Ok(None)
    }

    /// Durably replaces the identity.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn persist(&mut self, identity: Identity) -> Result<(), String> {
        let failed = |error| format!("cannot write {}: {error}", self.path.display());
        atomic_file::write(&self.path, &serialize(&identity)).map_err(failed)?;
        self.identity = identity;
        Ok(())
    }
}

fn serialize(identity: &Identity) -> String {
    let member = |member: &Member| json!({"node": member.node.0, "address": member.address});
    let members = |members: &[Member]| members.iter().map(member).collect::<Vec<_>>();
    let promised = identity.promised.as_ref().map(
        |found| json!({"cluster": found.cluster.to_string(), "members": members(&found.members)}),
    );
    let mut text = json!({
        "version": VERSION,
        "node": identity.node.0,
        "cluster": identity.cluster.to_string(),
        "first_members": members(&identity.first),
        "promised": promised,
        // Release 0.1.0 requires this field.
        "untold": [],
        "has_voted": identity.has_voted,
    });
    if let Some(RestoredParts { count, checksum }) = identity.restored {
        text["restored"] = json!({"parts": count, "checksum": checksum});
    }
    format!("{text:#}\n")
}

fn parse(text: &str) -> Option<Identity> {
    let value: Value = serde_json::from_str(text).ok()?;
    (value.get("version")?.as_u64()? == VERSION).then_some(())?;
    let promised = match value.get("promised").filter(|promised| !promised.is_null()) {
        Some(promised) => Some(BootstrapRequest {
            cluster: parse_cluster(promised.get("cluster")?)?,
            shards: 1,
            members: parse_members(promised.get("members")?)?,
        }),
        None => None,
    };
    let restored = match value.get("restored") {
        Some(restored) => Some(RestoredParts {
            count: restored.get("parts")?.as_u64()?.try_into().ok()?,
            checksum: restored.get("checksum")?.as_u64()?.try_into().ok()?,
        }),
        None => None,
    };
    Some(Identity {
        node: NodeId(value.get("node")?.as_u64().filter(|node| *node != 0)?),
        cluster: parse_cluster(value.get("cluster")?)?,
        first: parse_members(value.get("first_members")?)?,
        promised,
        has_voted: value.get("has_voted")?.as_bool()?,
        restored,
    })
}

fn parse_members(value: &Value) -> Option<Vec<Member>> {
    let member = |value: &Value| {
        let (node, address) = (value.get("node")?.as_u64()?, value.get("address")?.as_str()?);
        Some(Member { node: NodeId(node), address: address.to_owned() })
    };
    value.as_array()?.iter().map(member).collect()
}

fn parse_cluster(value: &Value) -> Option<ClusterId> {
    hex::FromHex::from_hex(value.as_str()?).ok().map(ClusterId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_generated_once_and_persisted() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut file = IdentityFile::load_or_create(dir.path(), None).expect("drawn");
        assert!(file.identity.cluster.is_none() && file.identity.node.0 != 0);
        let again = IdentityFile::load_or_create(dir.path(), Some(NodeId(7))).expect("found");
        assert_eq!(again.identity, file.identity);
        let member = Member { node: NodeId(u64::MAX >> 1), address: "a.b:16379".into() };
        let (cluster, first) = (ClusterId([0xa5; 16]), vec![member]);
        let promised = Some(BootstrapRequest { cluster, shards: 1, members: first.clone() });
        let promises = Identity { promised, ..again.identity };
        let bootstrapped =
            Identity { cluster, first, promised: None, has_voted: true, ..promises.clone() };
        for identity in [promises, bootstrapped] {
            file.persist(identity.clone()).expect("kept");
            let kept = IdentityFile::find(dir.path()).expect("read").expect("there");
            assert_eq!(kept.identity, identity);
        }
    }

    #[test]
    fn another_file_is_refused_and_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        for text in ["", "{}", "{\"version\":2,\"node\":1,\"cluster\":\"00\",\"first_members\":[]}"]
        {
            fs::write(dir.path().join(FILE), text).expect("written");
            assert!(IdentityFile::load_or_create(dir.path(), None).is_err(), "{text}");
        }
    }
}
