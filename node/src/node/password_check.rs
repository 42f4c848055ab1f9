//! Refuses to start without a password if the operator evidently meant to set one.
//!
//! This applies to a new or restored directory, and to one whose node last started with a password.
//! A directory that has never had one only gets a warning, so that an upgrade cannot stop a node.

use std::fs;
use std::io::ErrorKind;

use cairn_protocol::ids::ShardId;

use crate::ops::atomic_file;
use crate::ops::config::Settings;
use crate::server::acl::user::{DEFAULT, User};
use crate::shard::recovery::{RESTORED, pool_path};

/// The file that marks a directory whose node last started with a password.
const MARKER: &str = "had-password";

/// Checks a new directory before anything is created in it, so that it is still new after a refused
/// start.
pub(super) fn before_first_start(settings: &Settings, configured: &[User]) -> Result<(), String> {
    if settings.allows_unauthenticated || pool_path(&settings.dir, ShardId::FIRST).exists() {
        return Ok(());
    }
    let default = configured.iter().find(|user| user.name() == DEFAULT);
    let is_open = settings.requirepass.is_empty() && default.is_none_or(User::is_open_to_keys);
    missing_password(settings, configured, is_open, false).map_or(Ok(()), |why| Err(refusal(&why)))
}

/// Checks a node that has read its stored users, and marks its directory for the next start.
pub(super) fn before_serving(
    settings: &Settings,
    configured: &[User],
    default: &User,
) -> Result<(), String> {
    let (marker, is_open) = (settings.dir.join(MARKER), default.is_open_to_keys());
    let restored = settings.dir.join(RESTORED);
    let had_password = marker.exists();
    let missing = missing_password(settings, configured, is_open, had_password);
    match &missing {
        Some(_) if settings.allows_unauthenticated => {}
        Some(why) if had_password || restored.exists() => return Err(refusal(why)),
        Some(why) => tracing::warn!("{why}, so clients can connect without a password"),
        None if had_password && is_open && !settings.allows_unauthenticated => tracing::warn!(
            "this node had a password at its last start and has none now, so any client can \
             connect"
        ),
        None => {}
    }
    let marked = match (had_password, !is_open && missing.is_none()) {
        (false, true) => atomic_file::write(&marker, ""),
        (true, false) => fs::remove_file(&marker),
        _ => Ok(()),
    };
    // The marker usually does not exist.
    let _ = fs::remove_file(restored);
    match marked {
        // A node on a full disk still serves reads.
        Err(error) if error.kind() != ErrorKind::StorageFull => {
            Err(format!("cannot update {}: {error}", marker.display()))
        }
        _ => Ok(()),
    }
}

/// Returns the evidence that a password is missing, if any.
fn missing_password(
    settings: &Settings,
    configured: &[User],
    is_open: bool,
    had_password: bool,
) -> Option<String> {
    if let Some(user) = configured.iter().find(|user| !user.is_nopass() && user.authenticates(b""))
    {
        return Some(format!("the password of the user '{}' is empty", user.name().escape_ascii()));
    }
    let hint = settings.password_hint.as_ref()?;
    (is_open && (had_password || !hint.is_weak)).then(|| hint.text.clone())
}

fn refusal(why: &str) -> String {
    format!(
        "{why}, so clients would get in without a password. Set one (--requirepass, --requirepass-file or \
         CAIRN_REQUIREPASS), or start with --allow-unauthenticated yes (CAIRN_ALLOW_UNAUTHENTICATED=yes)"
    )
}
