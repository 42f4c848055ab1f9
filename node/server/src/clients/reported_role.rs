//! The replication role that a node reports to a client.
//!
//! Every node accepts every command. A client that asks "may I write here?" (as behind a load
//! balancer) should see `master` everywhere. A client that is given all addresses and asks "which
//! is the master?" (Valkey GLIDE, Redisson, Lettuce) should see exactly one. The library's name
//! decides where it is known; otherwise `--announce-role` does.

use cairn_config::{AnnounceRole, Settings};
use cairn_replica::replica::Role;

use super::registry::ClientNames;

/// CLIENT SETINFO name prefixes of libraries that write only to masters and tolerate several.
const WRITE_TO_MASTERS: &[&str] = &["SE.Redis"];

/// Whether the node reports itself as a master to the client identified by `names`.
pub fn is_master(role: Role, settings: &Settings, names: &ClientNames) -> bool {
    let writes_to_masters = || WRITE_TO_MASTERS.iter().any(|lib| names.lib_name.starts_with(lib));
    role == Role::Leader || settings.announce_role == AnnounceRole::Master || writes_to_masters()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_reports_master_to_clients_that_need_it() {
        let follower = Role::Follower(None);
        let lib = |name: &str| ClientNames { lib_name: name.to_owned(), ..ClientNames::default() };
        let mut settings = Settings::defaults();
        assert!(is_master(Role::Leader, &settings, &lib("GlidePy")));
        assert!(!is_master(follower, &settings, &lib("GlidePy")));
        assert!(!is_master(follower, &settings, &ClientNames::default()));
        assert!(is_master(follower, &settings, &lib("SE.Redis")));
        assert!(is_master(follower, &settings, &lib("SE.Redis-v2.8.0-app")));
        settings.announce_role = AnnounceRole::Master;
        assert!(is_master(follower, &settings, &lib("GlidePy")));
    }
}
