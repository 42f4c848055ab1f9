//! Adds the commands that change users, settings or the cluster to the event log.

use cairn_cluster::membership::shards::PendingEvent;
use cairn_protocol::command::secrets::{REDACTED, redacted_args};
use cairn_protocol::command::{CommandId as Id, Spec};
use cairn_protocol::event::{Event, Kind};
use cairn_protocol::resp::Argv;

use super::caller::Caller;

/// Returns the event of a server command, if it makes such a change.
pub(super) fn event_of(caller: &Caller, spec: &'static Spec, argv: Argv<'_>) -> PendingEvent {
    // A tenant's settings are not the cluster's, and it must not be able to displace the operator's
    // events.
    let kind = kind_of(spec).filter(|_| {
        caller.session.user.tenant().is_none() && caller.thread.shared.shard_manager.has_event_log()
    });
    PendingEvent::new(kind.map(|kind| {
        let (subject, words) = describe(spec, argv);
        let (user, detail) = (caller.session.user.name().to_vec(), words.join(&b' '));
        Event { kind, user, subject: subject.join(&b' '), detail, ..Event::default() }
    }))
}

/// Records the event before the client gets its `reply`, if the command has succeeded and none of its
/// writes has done so.
pub(super) async fn finish_event(caller: &Caller, event: &PendingEvent, reply: &[u8]) {
    // No reply means an unknown outcome.
    if event.is_pending() && !matches!(reply, [] | [b'-', ..] | b":0\r\n") {
        Box::pin(caller.thread.shared.shard_manager.record_unsigned(event)).await;
    }
}

fn kind_of(spec: &Spec) -> Option<Kind> {
    match spec.id {
        Id::ConfigSet | Id::DbDefault => Some(Kind::Setting),
        Id::AclSetUser | Id::AclDelUser | Id::AclLoad => Some(Kind::User),
        Id::TenantCreate | Id::TenantSet | Id::TenantRenew => Some(Kind::User),
        Id::TenantSuspend | Id::TenantResume => Some(Kind::User),
        Id::Failover | Id::RaftRemove => Some(Kind::Cluster),
        Id::LayoutStatus | Id::LayoutHelp => None,
        _ => (spec.parent == Some(Id::Layout)).then_some(Kind::Cluster),
    }
}

/// Returns the names of what a command changes, and its words without any secret.
fn describe<'a>(spec: &'static Spec, argv: Argv<'a>) -> (Vec<&'a [u8]>, Vec<&'a [u8]>) {
    let mut words: Vec<&[u8]> = redacted_args(spec, argv).collect();
    let mut subject = Vec::new();
    match spec.id {
        Id::ConfigSet => subject.extend(words[2..].iter().step_by(2)),
        Id::AclSetUser => {
            // The slow log hides all rules, but only those with passwords or their hashes are secret.
            let has_password = |rule: &[u8]| rule.iter().any(|byte| b"><#!".contains(byte));
            let rules = argv.iter().skip(3).map(|it| if has_password(it) { REDACTED } else { it });
            words = argv.iter().take(3).chain(rules).collect();
            subject.push(words[2]);
        }
        Id::DbDefault => subject.push(words[2]),
        Id::AclDelUser => {
            words = argv.iter().collect();
            subject.extend(&words[2..]);
        }
        _ if spec.parent == Some(Id::Tenant) => {
            // Only SET is certain to have no token.
            words.truncate(if spec.id == Id::TenantSet { words.len() } else { 3 });
            subject.extend(words.get(2));
        }
        _ => {}
    }
    (subject, words)
}
