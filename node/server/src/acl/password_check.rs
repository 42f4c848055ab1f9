//! Keeps a node from serving without a password that its operator meant to set, or that its data
//! needs.

use std::fs;

use cairn_acl::tenant::is_tenant;
use cairn_acl::user::{DEFAULT, User};
use cairn_config::Settings;
use cairn_host::atomic_file;
use cairn_protocol::WireError;
use cairn_protocol::ids::ShardId;
use cairn_replica::recovery::pool_path;

use crate::Shared;

/// The file that marks a directory whose node last served with a password. It is the only record in
/// directories of older builds, and a member's pool can lag behind it after a crash.
const MARKER: &str = "had-password";

const EXPOSES_TENANTS: WireError = WireError::Static(
    "ERR tenants need a password for the user 'default', or any client could reach them all: set \
     requirepass, or start the node with --allow-unauthenticated yes",
);

/// Checks a new directory before anything is created in it, so that it is still new after a refused
/// start.
///
/// # Errors
/// The evidence and the remedy.
pub fn before_first_start(settings: &Settings, configured: &[User]) -> Result<(), String> {
    if settings.allows_unauthenticated || pool_path(&settings.dir, ShardId::FIRST).exists() {
        return Ok(());
    }
    let default = configured.iter().find(|user| user.name() == DEFAULT);
    let is_open = settings.requirepass.is_empty() && default.is_none_or(User::is_open_to_keys);
    check_configuration(settings, configured, is_open)
}

/// Checks a node that would serve with this `default` user. With `is_deliberate`, a password that
/// it had earlier is known to have been removed on purpose.
pub(super) fn before_serving(
    shared: &Shared,
    configured: &[User],
    default: &User,
    is_deliberate: bool,
) -> Result<(), String> {
    let (settings, is_open) = (shared.config.get(), default.is_open_to_keys());
    if settings.allows_unauthenticated {
        return Ok(());
    }
    check_configuration(&settings, configured, is_open)?;
    if is_open && !is_deliberate && settings.dir.join(MARKER).exists() {
        return Err(refusal("this node had a password and has none now"));
    }
    check_tenants(shared, default).map_err(|_| refusal("the data has tenants and no password"))
}

fn check_configuration(
    settings: &Settings,
    configured: &[User],
    is_open: bool,
) -> Result<(), String> {
    if let Some(user) = configured.iter().find(|user| !user.is_nopass() && user.authenticates(b""))
    {
        let name = user.name().escape_ascii();
        return Err(refusal(&format!("the password of the user '{name}' is empty")));
    }
    let hint = settings.password_hint.as_ref().filter(|_| is_open);
    hint.map_or(Ok(()), |hint| Err(refusal(&hint.text)))
}

pub(super) fn refusal(why: &str) -> String {
    format!(
        "{why}, so clients would get in without a password. Set one (--requirepass, --requirepass-file or \
         CAIRN_REQUIREPASS), or start with --allow-unauthenticated yes (CAIRN_ALLOW_UNAUTHENTICATED=yes)"
    )
}

/// Checks that tenants may exist beside this `default` user.
pub(super) fn check_new_tenant(settings: &Settings, default: &User) -> Result<(), WireError> {
    match !settings.allows_unauthenticated && default.exposes_tenants() {
        true => Err(EXPOSES_TENANTS),
        false => Ok(()),
    }
}

/// Checks that this `default` user would expose no existing tenant.
///
/// # Errors
/// The error reply.
pub fn check_tenants(shared: &Shared, default: &User) -> Result<(), WireError> {
    check_new_tenant(&shared.config.get(), default).or_else(|refusal| {
        let has_tenants = shared.acl.stored_rules().values().any(|rules| is_tenant(rules));
        if has_tenants { Err(refusal) } else { Ok(()) }
    })
}

/// Records in the directory whether clients need a password. The users must be current.
pub(super) fn update_marker(shared: &Shared) {
    let settings = shared.config.get();
    let marker = settings.dir.join(MARKER);
    let marked = match (marker.exists(), shared.acl.default_user(&settings).is_open_to_keys()) {
        (false, false) => atomic_file::write(&marker, ""),
        (true, true) => fs::remove_file(&marker),
        _ => Ok(()),
    };
    // A node on a full disk still serves reads.
    if let Err(error) = marked {
        tracing::warn!("cannot update {}: {error}", marker.display());
    }
}
