//! What a member of a cluster knows of the users when it starts.
//!
//! Its pool says who they were when it stopped, or nothing at all if it joins. So it asks the leader before it lets
//! anybody in. A member that finds no leader goes by what it has: whoever came in by that is closed as soon as it
//! turns out to be outdated.
//!
//! Clients also wait until it has the leader's map of the shards. Else KEYS and FLUSHDB would go to too few shards.
//! In a new cluster they wait for the switch to the newest engine, before which its commands would be refused.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_protocol::command::CommandId;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::Value;
use tokio::time::{sleep, timeout};

use super::records::{CHANGES, USER, Users};
use super::{follow, take_over, warn_if_open};
use crate::ops::clock;
use crate::ops::metrics::Shard as Stats;
use crate::routing::client::ShardClient;
use crate::server::Shared;
use crate::shard::batch::Submission;

/// How well a node knows the users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Knows {
    /// Not at all: nobody is let in.
    #[default]
    Nothing,
    /// As they were when it stopped.
    Former,
    /// As the cluster has agreed on them.
    Current,
}

/// How long the leader may take to say who they are.
const PATIENCE: Duration = Duration::from_secs(1);
/// Between two questions.
const PAUSE: Duration = Duration::from_millis(10);
/// The same once clients are let in.
const PAUSE_OPEN: Duration = Duration::from_millis(100);
/// The same while a missing password keeps them out.
const PAUSE_CLOSED: Duration = Duration::from_secs(5);
/// How long the cluster may take to agree on the users of `--aclfile`.
const FILE_WITHIN: Duration = Duration::from_secs(2);
/// Limit on the wait for that switch, which a member that is down delays indefinitely.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Names that the leader looks through at a time.
const NAMES: &[u8] = b"500";

/// Has a member know the users, and lets clients in once it does. Ends when it hears itself what the cluster agrees on.
pub async fn learn(shared: &Shared, stats: &Stats) {
    let (replica, start) = (shared.first_replica(), clock::now());
    let has_file = shared.config.get().names_users();
    let awaits_file =
        || has_file && shared.acl.changes() == 0 && clock::now() - start < FILE_WITHIN;
    let mut switch_deadline = None;
    loop {
        let is_in_touch = replica.is_in_touch();
        let is_told = !is_in_touch
            && match timeout(PATIENCE, ask(shared, stats)).await {
                Ok(Told::Users(found)) => {
                    take_over(shared, found);
                    true
                }
                Ok(Told::NothingNew) => true,
                Ok(Told::Nothing) | Err(_) => false,
            }
            && timeout(PATIENCE, shared.keeper.refresh_map(stats)).await == Ok(true);
        follow(shared);
        let before = shared.acl.knows();
        let knows = match is_in_touch || is_told {
            _ if awaits_file() => before,
            true => Knows::Current,
            false if before == Knows::Nothing && replica.is_filled() => Knows::Former,
            false => before,
        };
        if before == Knows::Nothing && knows != before {
            let now = clock::now();
            if replica.expects_switch()
                && now < *switch_deadline.get_or_insert(now + SWITCH_TIMEOUT)
            {
                sleep(PAUSE).await;
                continue;
            }
            if !may_serve(shared).await {
                continue;
            }
            warn_if_open(shared);
        }
        if knows == Knows::Former && knows != before {
            tracing::warn!(
                "no leader says who may do what: clients are let in by the rules of when this node stopped"
            );
        }
        shared.keeper.follow_map();
        shared.acl.set_knows(knows);
        if is_in_touch && knows == Knows::Current {
            return;
        }
        sleep(if knows == Knows::Nothing { PAUSE } else { PAUSE_OPEN }).await;
    }
}

/// Whether a member may begin to serve as far as its password goes; false after a wait. One with a new disk has only
/// its peers to tell it that an empty password is a mistake.
async fn may_serve(shared: &Shared) -> bool {
    let settings = shared.config.get();
    if settings.allows_unauthenticated || !shared.acl.default_user(&settings).is_open_to_keys() {
        return true;
    }
    let Some(hint) = &settings.password_hint else { return true };
    if shared.first_replica().members().is_empty() {
        sleep(PAUSE).await;
        return false;
    }
    let Some(node) = shared.keeper.node_with_password().await else { return true };
    tracing::error!(
        "{}, and node {node} has a password, so this node lets no client in. Start it with the password, or with \
         --allow-unauthenticated yes (CAIRN_ALLOW_UNAUTHENTICATED=yes)",
        hint.text
    );
    sleep(PAUSE_CLOSED).await;
    false
}

/// What the leader says of the users.
enum Told {
    /// These are they.
    Users(Users),
    /// They are those that this node knows.
    NothingNew,
    /// It does not answer, or they change meanwhile.
    Nothing,
}

async fn ask(shared: &Shared, stats: &Stats) -> Told {
    let mut submission = Submission::new();
    let mut way = ShardClient::new(shared.shards.first(), 0, stats, &mut submission);
    match changes(&mut way).await {
        Some(changes) if changes <= shared.acl.changes() => Told::NothingNew,
        Some(changes) => read_users(&mut way, changes).await.map_or(Told::Nothing, Told::Users),
        None => Told::Nothing,
    }
}

/// How often the leader has seen the users change.
async fn changes(way: &mut ShardClient<'_>) -> Option<u64> {
    let told = way.read_hidden(CommandId::Get, &[&[CHANGES]]).await?.pop()?;
    Some(told.as_bytes().and_then(parse_u64).unwrap_or(0))
}

/// The users as they are after so many changes; None if there are more by then.
async fn read_users(way: &mut ShardClient<'_>, before: u64) -> Option<Users> {
    let pattern = [USER, b"*"].concat();
    let (mut users, mut cursor) = (BTreeMap::new(), b"0".to_vec());
    loop {
        let words: [&[u8]; 5] = [&cursor, b"MATCH", &pattern, b"COUNT", NAMES];
        let Value::Array(page) = way.read_hidden(CommandId::Scan, &[&words]).await?.pop()? else {
            return None;
        };
        let [Value::Bulk(next), Value::Array(keys)] = &page[..] else { return None };
        let keys = keys.iter().map(Value::as_bytes).collect::<Option<Vec<&[u8]>>>()?;
        let asked: Vec<&[&[u8]]> = keys.iter().map(std::slice::from_ref).collect();
        let rules = way.read_hidden(CommandId::Get, &asked).await?;
        for (key, rules) in keys.iter().zip(&rules) {
            let name = key.strip_prefix(USER)?;
            users.insert(name.to_vec(), rules.as_bytes()?.to_vec());
        }
        cursor.clone_from(next);
        if cursor == b"0" {
            break;
        }
    }
    let changes = changes(way).await?;
    (changes == before).then_some(Users { rules: Some(users), changes })
}
