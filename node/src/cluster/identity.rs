//! Who a node is: drawn at its first start as a member of a cluster, kept in `--dir`, and never
//! given to another.
//!
//! `node.json` names the node, its cluster once it belongs to one, and the first members of a
//! cluster that was born with it. A node that lost it is a new node.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use cairn_protocol::cluster::message::{Found, Member};
use cairn_protocol::ids::{ClusterId, NodeId};
use serde_json::{Value, json};

use crate::ops::{durable, entropy};

/// Its name inside `--dir`.
pub const FILE: &str = "node.json";
/// What it holds while a backup is being restored there. No build starts a node on that.
const UNFINISHED: &str = "{\"unfinished\": \"a backup is being restored here\"}\n";
const VERSION: u64 = 1;

/// Who a node is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its id.
    pub node: NodeId,
    /// Its cluster, or [`ClusterId::NONE`].
    pub cluster: ClusterId,
    /// The first members of its cluster, if it was one of them.
    pub first: Vec<Member>,
    /// The cluster that it has agreed to be a first member of, while it does not know whether that one
    /// was born: others may count on it, so that it must not be born with any other.
    pub promised: Option<Found>,
    /// It has been a voter: others may count on what it has promised, and it must not come back
    /// without that.
    pub has_voted: bool,
}

/// The id of a new cluster.
pub fn new_cluster() -> ClusterId {
    let id = u128::from(entropy::random_u64()) << 64 | u128::from(entropy::random_u64()) | 1;
    ClusterId(id.to_le_bytes())
}

/// Whether a member of a cluster, or one that is to be, has its data in `dir`.
pub fn is_in(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

/// Has `dir` say that a backup is being restored there: a node that starts on it refuses.
///
/// # Errors
/// The file cannot be written.
pub fn mark_unfinished(dir: &Path) -> io::Result<()> {
    durable::write(&dir.join(FILE), UNFINISHED)
}

/// Whether a restore into `dir` has begun and did not come to its end.
pub fn is_unfinished(dir: &Path) -> bool {
    fs::read_to_string(dir.join(FILE)).is_ok_and(|text| text == UNFINISHED)
}

/// Removes the identity in `dir`, durably: what lies there is a lone node's.
///
/// # Errors
/// The file cannot be removed.
pub fn remove(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(FILE))?;
    File::open(dir)?.sync_all()
}

/// The identity of one node, and its file.
#[derive(Debug)]
pub struct IdentityFile {
    path: PathBuf,
    /// As the file has it.
    pub identity: Identity,
}

impl IdentityFile {
    /// The identity kept in `dir`, if there is one.
    ///
    /// # Errors
    /// The file cannot be read, or holds something else.
    pub fn find(dir: &Path) -> Result<Option<IdentityFile>, String> {
        let path = dir.join(FILE);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
        };
        if text == UNFINISHED {
            return Err(format!(
                "a restore into {} did not come to its end: run it again, or start with an empty --dir",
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

    /// The identity kept in `dir`; if there is none it is that of `given`, or drawn, and kept now.
    ///
    /// # Errors
    /// As [`IdentityFile::find`], or the file cannot be written.
    pub fn find_or_draw(dir: &Path, given: Option<NodeId>) -> Result<IdentityFile, String> {
        if let Some(found) = IdentityFile::find(dir)? {
            if found.identity.promised.is_some() {
                // Others will hear of it again, and an earlier run may have ended before its name was
                // durable. (The log does the same before a member says anything else.)
                let synced = File::open(dir).and_then(|dir| dir.sync_all());
                synced.map_err(|error| format!("cannot sync {}: {error}", dir.display()))?;
            }
            return Ok(found);
        }
        let identity = Identity {
            // 0 stands for none, and other programs read numbers as signed.
            node: given.unwrap_or_else(|| NodeId(entropy::random_u64() >> 1 | 1)),
            cluster: ClusterId::NONE,
            first: Vec::new(),
            promised: None,
            has_voted: false,
        };
        let mut file = IdentityFile { path: dir.join(FILE), identity: identity.clone() };
        file.keep(identity)?;
        Ok(file)
    }

    /// That of `node` in `dir`, with which a cluster begins; not kept yet.
    pub fn of_first(dir: &Path, node: NodeId) -> IdentityFile {
        let identity = Identity {
            node,
            cluster: new_cluster(),
            first: Vec::new(),
            promised: None,
            has_voted: true,
        };
        IdentityFile { path: dir.join(FILE), identity }
    }

    /// Removes the file of a node that looked for a cluster and never belonged to one.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn drop_unless_member(self) -> Result<Option<IdentityFile>, String> {
        if !self.identity.cluster.is_none() {
            return Ok(Some(self));
        }
        if self.identity.promised.is_some() {
            return Err(format!(
                "this node has agreed to be one of the first members of a cluster, which may be there \
                 by now: start it with the --join it had, or, if nothing came of that cluster, remove \
                 {} first",
                self.path.display()
            ));
        }
        let failed = |error| format!("cannot remove {}: {error}", self.path.display());
        fs::remove_file(&self.path).map_err(failed)?;
        tracing::info!("this node has looked for a cluster before, and is alone from now on");
        Ok(None)
    }

    /// Replaces it, durably: afterwards every start finds the new one.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn keep(&mut self, identity: Identity) -> Result<(), String> {
        let failed = |error| format!("cannot write {}: {error}", self.path.display());
        durable::write(&self.path, &show(&identity)).map_err(failed)?;
        self.identity = identity;
        Ok(())
    }
}

fn show(identity: &Identity) -> String {
    let member = |member: &Member| json!({"node": member.node.0, "address": member.address});
    let members = |members: &[Member]| members.iter().map(member).collect::<Vec<_>>();
    let promised = identity.promised.as_ref().map(
        |found| json!({"cluster": found.cluster.to_string(), "members": members(&found.members)}),
    );
    let text = json!({
        "version": VERSION,
        "node": identity.node.0,
        "cluster": identity.cluster.to_string(),
        "first_members": members(&identity.first),
        "promised": promised,
        // Earlier builds ask for it.
        "untold": [],
        "has_voted": identity.has_voted,
    });
    format!("{text:#}\n")
}

fn parse(text: &str) -> Option<Identity> {
    let value: Value = serde_json::from_str(text).ok()?;
    (value.get("version")?.as_u64()? == VERSION).then_some(())?;
    let promised = match value.get("promised").filter(|promised| !promised.is_null()) {
        Some(promised) => Some(Found {
            cluster: parse_cluster(promised.get("cluster")?)?,
            shards: 1,
            members: parse_members(promised.get("members")?)?,
        }),
        None => None,
    };
    Some(Identity {
        node: NodeId(value.get("node")?.as_u64().filter(|node| *node != 0)?),
        cluster: parse_cluster(value.get("cluster")?)?,
        first: parse_members(value.get("first_members")?)?,
        promised,
        has_voted: value.get("has_voted")?.as_bool()?,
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
    let text = value.as_str()?;
    if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let mut id = [0; 16];
    for (byte, at) in id.iter_mut().zip((0..32).step_by(2)) {
        *byte = u8::from_str_radix(&text[at..at + 2], 16).ok()?;
    }
    Some(ClusterId(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_drawn_once_and_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut file = IdentityFile::find_or_draw(dir.path(), None).expect("drawn");
        assert!(file.identity.cluster.is_none() && file.identity.node.0 != 0);
        let again = IdentityFile::find_or_draw(dir.path(), Some(NodeId(7))).expect("found");
        assert_eq!(again.identity, file.identity);
        let member = Member { node: NodeId(u64::MAX >> 1), address: "a.b:16379".into() };
        let (cluster, first) = (ClusterId([0xa5; 16]), vec![member]);
        let promised = Some(Found { cluster, shards: 1, members: first.clone() });
        let promises = Identity { promised, ..again.identity };
        let born = Identity { cluster, first, promised: None, has_voted: true, ..promises.clone() };
        for identity in [promises, born] {
            file.keep(identity.clone()).expect("kept");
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
            assert!(IdentityFile::find_or_draw(dir.path(), None).is_err(), "{text}");
        }
    }
}
