//! Initial synchronization of users on a cluster member.
//!
//! The member's pool has the users as of its last shutdown, or none if it is joining, so it asks
//! the leader before admitting clients. Without a leader it uses its local copy, and closes the
//! affected clients if that turns out to be stale.
//!
//! Clients also wait for the leader's shard map, or KEYS and FLUSHDB could miss shards. In a new
//! cluster they also wait for the switch to the newest engine, whose commands would be rejected
//! until then.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_protocol::command::CommandId;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Value;
use tokio::time::{sleep, timeout};

use super::stored_users::{CHANGES, USER, Users};
use super::{apply_users, refresh_users, warn_if_open};
use crate::ops::backoff::Backoff;
use crate::ops::clock;
use crate::ops::metrics::ThreadMetrics as Stats;
use crate::routing::shard_client::ShardClient;
use crate::server::Shared;
use crate::shard::batch::Submission;

/// How current a node's view of the users is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UserSyncState {
    /// Not loaded: no client is admitted.
    #[default]
    NotLoaded,
    /// As of the node's last shutdown.
    Stale,
    /// Synchronized with the cluster.
    Current,
}

/// Timeout for a query to the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a follower that has caught up keeps asking. An older leader may never answer.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between checks while a missing password locks clients out.
const LOCKED_OUT_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for the users of `--aclfile` to be committed.
const ACL_FILE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the engine switch, which a member that is down delays indefinitely.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The COUNT argument for scanning the leader's users.
const SCAN_COUNT: &[u8] = b"500";

/// Loads a member's users and then admits clients. Returns once the local replica is current.
pub async fn sync_users(shared: &Shared, stats: &Stats) {
    let (replica, start) = (shared.first_replica(), clock::now());
    let has_file = shared.config.get().defines_users();
    let awaits_file =
        || has_file && shared.acl.changes() == 0 && clock::now() - start < ACL_FILE_TIMEOUT;
    let (mut switch_deadline, mut caught_up_at) = (None, None);
    // Retries are urgent only until clients are admitted.
    let (mut backoff, mut serving_backoff) = (Backoff::fast(), Backoff::request());
    loop {
        // The first message from the leader may predate this start, so a follower can appear
        // caught up and still lack a change of the users.
        let is_caught_up = replica.raft.is_caught_up_member()
            && (replica.leads()
                || shared.acl.sync_state() == UserSyncState::Current
                || caught_up_at.get_or_insert_with(clock::now).elapsed() >= CONFIRM_TIMEOUT);
        let has_fetched = !is_caught_up
            && match timeout(LEADER_TIMEOUT, fetch_users(shared, stats)).await {
                Ok(FetchOutcome::Users(found)) => {
                    apply_users(shared, found);
                    true
                }
                Ok(FetchOutcome::UpToDate) => true,
                Ok(FetchOutcome::Unavailable) | Err(_) => false,
            }
            && timeout(LEADER_TIMEOUT, shared.shard_manager.refresh_map(stats)).await == Ok(true);
        refresh_users(shared);
        let before = shared.acl.sync_state();
        let sync_state = match is_caught_up || has_fetched {
            _ if awaits_file() => before,
            true => UserSyncState::Current,
            false if before == UserSyncState::NotLoaded && replica.raft.is_populated() => {
                UserSyncState::Stale
            }
            false => before,
        };
        if before == UserSyncState::NotLoaded && sync_state != before {
            let now = clock::now();
            if replica.expects_switch()
                && now < *switch_deadline.get_or_insert(now + SWITCH_TIMEOUT)
            {
                backoff.wait().await;
                continue;
            }
            if !may_serve(shared, &mut backoff).await {
                continue;
            }
            warn_if_open(shared);
        }
        if sync_state == UserSyncState::Stale && sync_state != before {
            tracing::warn!(
                "no leader is available to confirm the ACLs: using the rules from when this node \
                 stopped"
            );
        }
        shared.shard_manager.follow_map();
        shared.acl.set_sync_state(sync_state);
        if is_caught_up && sync_state == UserSyncState::Current {
            return;
        }
        match sync_state {
            UserSyncState::NotLoaded => backoff.wait().await,
            _ => serving_backoff.wait().await,
        }
    }
}

/// Whether this member may admit clients. Sleeps and returns false if its password seems to be
/// missing by mistake. A node with a new disk can detect that only by asking whether its peers have
/// a password.
async fn may_serve(shared: &Shared, backoff: &mut Backoff) -> bool {
    let settings = shared.config.get();
    if settings.allows_unauthenticated || !shared.acl.default_user(&settings).is_open_to_keys() {
        return true;
    }
    let Some(hint) = &settings.password_hint else { return true };
    if shared.first_replica().members().is_empty() {
        backoff.wait().await;
        return false;
    }
    let Some(node) = shared.shard_manager.node_with_password().await else { return true };
    tracing::error!(
        "{}, and node {node} has a password, so this node refuses all clients. Start it with the \
         password, or with --allow-unauthenticated yes (CAIRN_ALLOW_UNAUTHENTICATED=yes)",
        hint.text
    );
    sleep(LOCKED_OUT_INTERVAL).await;
    false
}

/// The result of fetching the users from the leader.
enum FetchOutcome {
    /// A newer set of users.
    Users(Users),
    /// This node's users are current.
    UpToDate,
    /// No reply, or the users changed during the read.
    Unavailable,
}

async fn fetch_users(shared: &Shared, stats: &Stats) -> FetchOutcome {
    let mut submission = Submission::new();
    let mut client = ShardClient::new(shared.shards.first(), 0, stats, &mut submission);
    match changes(&mut client).await {
        Some(changes) if changes <= shared.acl.changes() => FetchOutcome::UpToDate,
        Some(changes) => read_users(&mut client, changes)
            .await
            .map_or(FetchOutcome::Unavailable, FetchOutcome::Users),
        None => FetchOutcome::Unavailable,
    }
}

/// Reads the leader's change count.
async fn changes(client: &mut ShardClient<'_>) -> Option<u64> {
    let reply = client.read_hidden(CommandId::Get, &[&[CHANGES]]).await?.pop()?;
    Some(reply.as_bytes().and_then(parse_u64).unwrap_or(0))
}

/// Reads all users. Returns `None` if the change count is no longer `before`.
async fn read_users(client: &mut ShardClient<'_>, before: u64) -> Option<Users> {
    let pattern = [USER, b"*"].concat();
    let (mut users, mut cursor) = (BTreeMap::new(), b"0".to_vec());
    loop {
        let words: [&[u8]; 5] = [&cursor, b"MATCH", &pattern, b"COUNT", SCAN_COUNT];
        let Value::Array(page) = client.read_hidden(CommandId::Scan, &[&words]).await?.pop()?
        else {
            return None;
        };
        let [Value::Bulk(next), Value::Array(keys)] = &page[..] else { return None };
        let keys = keys.iter().map(Value::as_bytes).collect::<Option<Vec<&[u8]>>>()?;
        let requests: Vec<&[&[u8]]> = keys.iter().map(std::slice::from_ref).collect();
        let rules = client.read_hidden(CommandId::Get, &requests).await?;
        for (key, rules) in keys.iter().zip(&rules) {
            let name = key.strip_prefix(USER)?;
            users.insert(name.to_vec(), rules.as_bytes()?.to_vec());
        }
        cursor.clone_from(next);
        if cursor == b"0" {
            break;
        }
    }
    let changes = changes(client).await?;
    (changes == before).then_some(Users { rules: Some(users), changes })
}
