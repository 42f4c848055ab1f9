//! What a node calls itself before a client: the word has two meanings.
//!
//! Every node takes every command, so whoever asks "may I write here?" is to hear `master` everywhere;
//! whoever asks "which of these is the master?" is to hear it once. Clients that are given all addresses
//! ask the second (Valkey GLIDE, Redisson and Lettuce do), behind a load balancer it is the first. Where
//! a library's name tells which it means, it is told so; else the operator says it.

use super::registry::Names;
use crate::ops::config::{AnnounceRole, Settings};
use crate::shard::replica::Role;

/// Libraries that write only to a master, and do with several: as they call themselves by CLIENT SETINFO,
/// to which applications append words of their own.
const WRITE_TO_MASTERS: &[&str] = &["SE.Redis"];

/// Whether the node calls itself a master before a client that calls itself `names`.
pub fn is_master(role: Role, settings: &Settings, names: &Names) -> bool {
    let writes_to_masters = || WRITE_TO_MASTERS.iter().any(|lib| names.lib_name.starts_with(lib));
    role == Role::Leader || settings.announce_role == AnnounceRole::Master || writes_to_masters()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_a_master_to_whom_it_must_be() {
        let follower = Role::Follower(None);
        let lib = |name: &str| Names { lib_name: name.to_owned(), ..Names::default() };
        let mut settings = Settings::defaults();
        assert!(is_master(Role::Leader, &settings, &lib("GlidePy")));
        assert!(!is_master(follower, &settings, &lib("GlidePy")));
        assert!(!is_master(follower, &settings, &Names::default()));
        assert!(is_master(follower, &settings, &lib("SE.Redis")));
        assert!(is_master(follower, &settings, &lib("SE.Redis-v2.8.0-app")));
        settings.announce_role = AnnounceRole::Master;
        assert!(is_master(follower, &settings, &lib("GlidePy")));
    }
}
