//! Metadata stored alongside a user's rules.
//!
//! It is encoded as `~cairn-user:ID,SOURCE,0 resetkeys`, after the tenant rule and before all
//! others. An older build parses this as a key pattern that is immediately reset.

use cairn_protocol::number::parse_u64;

use super::tenant::is_tenant;

const PREFIX: &str = "~cairn-user:";
const SUFFIX: &str = " resetkeys ";

/// Where the default user's password, or its `nopass` flag, was set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PasswordSource {
    /// ACL SETUSER or CONFIG SET. Also assumed for users stored without metadata.
    #[default]
    Command = 0,
    /// An `aclfile` or `user` line.
    File = 1,
    /// The option `requirepass`.
    Option = 2,
}

/// A user's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Distinguishes a user from earlier ones of the same name. 0 if created while some node did
    /// not support ids.
    pub id: u64,
    /// Always `Command` except for the default user.
    pub source: PasswordSource,
}

impl Metadata {
    /// Embeds the metadata in `rules`.
    pub(crate) fn attach(self, mut rules: Vec<u8>) -> Vec<u8> {
        if self != Metadata::default() {
            let (Metadata { id, source }, at) = (self, offset_in(&rules));
            rules.splice(at..at, format!("{PREFIX}{id},{},0{SUFFIX}", source as u8).bytes());
        }
        rules
    }

    /// Splits stored rules into the metadata and the remaining rules.
    pub fn detach(stored: &[u8]) -> (Metadata, Vec<u8>) {
        let (before, rest) = stored.split_at(offset_in(stored));
        match Metadata::parse(rest) {
            Some((metadata, after)) => (metadata, [before, after].concat()),
            None => (Metadata::default(), stored.to_vec()),
        }
    }

    /// Parses leading metadata and returns the rest. Ignores extra fields, which a later build may
    /// append.
    fn parse(text: &[u8]) -> Option<(Metadata, &[u8])> {
        let text = text.strip_prefix(PREFIX.as_bytes())?;
        let (fields, rest) = text.split_at(text.iter().position(|byte| *byte == b' ')?);
        let mut fields = fields.split(|byte| *byte == b',').map(parse_u64);
        let (id, source) = (fields.next()??, fields.next()??);
        let source = match source {
            1 => PasswordSource::File,
            2 => PasswordSource::Option,
            _ => PasswordSource::Command,
        };
        Some((Metadata { id, source }, rest.strip_prefix(SUFFIX.as_bytes())?))
    }
}

/// Returns the metadata's offset. A tenant's rule must stay first.
fn offset_in(rules: &[u8]) -> usize {
    let first_blank = rules.iter().position(|byte| *byte == b' ');
    first_blank.filter(|_| is_tenant(rules)).map_or(0, |at| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user::{User, split_rules};

    #[test]
    fn metadata_parsed_as_rules_changes_no_permission() {
        let metadata = Metadata { id: u64::MAX, source: PasswordSource::File };
        for rules in ["on nopass ~* &* +@all", "off ~app:* resetchannels -@all +get"] {
            let stored = metadata.attach(rules.into());
            assert_eq!(Metadata::detach(&stored), (metadata, rules.into()));
            let mut user = User::new(b"app");
            for rule in split_rules(&stored).expect("rules") {
                user.apply(&rule).expect("an ordinary rule");
            }
            assert_eq!(user.describe(), rules.as_bytes());
        }
    }
}
