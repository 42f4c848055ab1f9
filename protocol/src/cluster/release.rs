//! Which releases can be members of one cluster: each works with the one before it.

use std::fmt;

use super::envelope::ENGINE_5;
use super::message::Hello;

/// A release's major, minor and patch number. Zeros if a Hello names none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub [u8; 3]);

impl Release {
    /// This build's release.
    pub const CURRENT: Release = Release([
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
        number(env!("CARGO_PKG_VERSION_PATCH")),
    ]);
    /// The oldest release that this build works with. Of the builds called 0.1.0, only fb6c0cc3
    /// counts as that release.
    pub const OLDEST_PEER: Release = Release([0, 1, 0]);
}

const fn number(digits: &str) -> u8 {
    match u8::from_str_radix(digits, 10) {
        Ok(number) => number,
        Err(_) => panic!("a Hello has one byte for each part of the version"),
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [0, 0, 0] => f.write_str("a build older than fb6c0cc3"),
            [0, 1, 0] => f.write_str("release 0.1.0 (fb6c0cc3)"),
            [major, minor, patch] => write!(f, "release {major}.{minor}.{patch}"),
        }
    }
}

impl Hello {
    /// Returns the sender's release. fb6c0cc3 names none, and is recognised by its engine.
    #[must_use]
    pub fn sender_release(&self) -> Release {
        match self.has_feature(ENGINE_5) {
            true => self.release.max(Release([0, 1, 0])),
            false => self.release,
        }
    }

    /// Checks that the sender and this build work together.
    ///
    /// # Errors
    /// Both releases and the remedy, worded for the log of either node.
    pub fn check_release(&self) -> Result<(), String> {
        let (node, theirs, ours) = (self.node, self.sender_release(), Release::CURRENT);
        if theirs >= Release::OLDEST_PEER && ours >= self.oldest_peer {
            return Ok(());
        }
        Err(format!(
            "node {node} runs {theirs}, which cannot be in one cluster with {ours}: stop all \
             nodes, and start the new build on the same directories"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, NodeId};

    #[test]
    fn only_neighbouring_releases_work_together() {
        let (none, current) = (Release::default(), Release::CURRENT);
        let (next, later) = (Release([9, 0, 0]), Release([9, 1, 0]));
        let rows = [
            (0x4f3, none, none, Some("a build older than fb6c0cc3")),
            (0xcf3, none, none, None),
            (0, next, current, None),
            (0, later, next, Some("release 9.1.0")),
        ];
        for (features, release, oldest_peer, refused) in rows {
            let own = Hello::of_this_build(NodeId(7), ClusterId::NONE);
            let checked = Hello { features, release, oldest_peer, ..own }.check_release();
            let named = checked.as_ref().err().and_then(|why| why.strip_prefix("node 7 runs "));
            assert_eq!(named.and_then(|why| why.split(',').next()), refused, "{checked:?}");
        }
    }
}
