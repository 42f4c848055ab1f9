//! Pub/Sub commands.

use cairn_acl::databases::is_event_channel;
use cairn_protocol::WireError;
use cairn_protocol::cluster::pubsub::{Channel, SubscriptionKind};
use cairn_protocol::fuel::{self, FuelLimits};
use cairn_protocol::resp::{Argv, Writer};

use super::scriptable::Caller;
use super::{Context, lossy};
use crate::messages::pubsub::subscriber::Subscriber;

/// Work budget, a few milliseconds, for matching a tenant's pattern against all its channels.
const MATCH_BUDGET: FuelLimits = FuelLimits { steps: 300_000, deadline: 0, ..FuelLimits::NONE };

/// Returns the subscribe and unsubscribe names used in replies.
pub(crate) fn verbs(subject: SubscriptionKind) -> (&'static [u8], &'static [u8]) {
    match subject {
        SubscriptionKind::Channel => (b"subscribe", b"unsubscribe"),
        SubscriptionKind::Pattern => (b"psubscribe", b"punsubscribe"),
        SubscriptionKind::ShardChannel => (b"ssubscribe", b"sunsubscribe"),
    }
}

/// SUBSCRIBE channel ... | PSUBSCRIBE pattern ... | SSUBSCRIBE shardchannel ...
pub(super) fn subscribe(
    cx: &mut Context<'_>,
    subject: SubscriptionKind,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) {
    let (pubsub, client, tenant) = (&cx.shared.pubsub, cx.client, cx.session.tenant());
    let subscriber = cx
        .session
        .subscriber
        .get_or_insert_with(|| Box::new(Subscriber::new(pubsub, client, tenant)));
    for name in argv.iter().skip(1) {
        subscriber.add(subject, name);
        confirm(verbs(subject).0, Some(name), subscriber.count(subject), w);
    }
}

/// UNSUBSCRIBE [channel ...] | PUNSUBSCRIBE [pattern ...] | SUNSUBSCRIBE [shardchannel ...]
pub(super) fn unsubscribe(
    cx: &mut Context<'_>,
    subject: SubscriptionKind,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) {
    let verb = verbs(subject).1;
    let count = |subscriber: &Option<Box<Subscriber>>| {
        subscriber.as_ref().map_or(0, |subscriber| subscriber.count(subject))
    };
    let mut end = |subscriber: &mut Option<Box<Subscriber>>, name: &[u8]| {
        if let Some(subscriber) = subscriber {
            subscriber.remove(subject, name);
        }
        confirm(verb, Some(name), count(subscriber), w);
    };
    let subscriber = &mut cx.session.subscriber;
    let all = match (argv.len(), &*subscriber) {
        (1, Some(subscriber)) => subscriber.names(subject),
        _ => Vec::new(),
    };
    all.iter().for_each(|name| end(subscriber, name));
    argv.iter().skip(1).for_each(|name| end(subscriber, name));
    if argv.len() == 1 && all.is_empty() {
        confirm(verb, None, count(subscriber), w);
    }
    if subscriber.as_ref().is_some_and(|subscriber| subscriber.is_idle()) {
        *subscriber = None;
    }
    // Queued messages must precede the unsubscribe confirmation.
    cx.client.outbox.move_to(&mut cx.session.before_reply);
}

pub(crate) fn confirm(verb: &[u8], name: Option<&[u8]>, count: usize, w: &mut Writer<'_>) {
    w.push(3);
    w.bulk(verb);
    match name {
        Some(name) => w.bulk(name),
        None => w.null(),
    }
    w.int(count as i64);
}

/// PUBLISH channel message | SPUBLISH shardchannel message
pub(super) fn publish(cx: &Context<'_>, is_sharded: bool, argv: Argv<'_>, w: &mut Writer<'_>) {
    let limits = cx.settings.output_limits;
    let (pubsub, wake_list) = (&cx.shared.pubsub, cx.wake_list);
    let channel = Channel { tenant: cx.session.tenant(), is_sharded, name: &argv[1] };
    w.int(pubsub.publish(channel, &argv[2], &limits, wake_list) as i64);
}

/// PUBSUB CHANNELS [pattern] | PUBSUB SHARDCHANNELS [pattern]
pub(super) fn channels(
    caller: &Caller<'_>,
    subject: SubscriptionKind,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    if argv.len() > 3 {
        return Err(WireError::Custom(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
            lossy(&argv[1])
        )));
    }
    let bound = if caller.tenant.is_some() { MATCH_BUDGET } else { FuelLimits::NONE };
    let names = fuel::within(bound, || names(caller, subject, argv.get(2))).map_err(|_| {
        WireError::Static("TIMELIMIT this pattern takes too long for so many channels: use a shorter one, or none")
    })?;
    w.array(names.len());
    names.iter().for_each(|name| w.bulk(name));
    Ok(())
}

/// PUBSUB NUMSUB [channel ...] | PUBSUB SHARDNUMSUB [shardchannel ...]
pub(super) fn subscribers(
    caller: &Caller<'_>,
    subject: SubscriptionKind,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) {
    w.array((argv.len() - 2) * 2);
    for name in argv.iter().skip(2) {
        w.bulk(name);
        let count = caller.shared.pubsub.subscribers((caller.tenant, subject), name);
        w.int(if is_visible_to(caller, subject, name) { count as i64 } else { 0 });
    }
}

/// PUBSUB NUMPAT
pub(super) fn patterns(caller: &Caller<'_>, w: &mut Writer<'_>) {
    w.int(names(caller, SubscriptionKind::Pattern, None).len() as i64);
}

fn names(
    caller: &Caller<'_>,
    subject: SubscriptionKind,
    pattern: Option<&[u8]>,
) -> Vec<bytes::Bytes> {
    let all = caller.shared.pubsub.names((caller.tenant, subject), pattern);
    all.into_iter().filter(|name| is_visible_to(caller, subject, name)).collect()
}

/// A user restricted to certain databases sees only names that it may subscribe to, and no shared
/// event channels, whose names contain other users' keys. Other users see all, as in Redis.
fn is_visible_to(caller: &Caller<'_>, subject: SubscriptionKind, name: &[u8]) -> bool {
    caller.user.is_none_or(|user| {
        !user.is_db_restricted()
            || user.may_subscribe(name, subject == SubscriptionKind::Pattern)
                && (caller.tenant.is_some() || !is_event_channel(name))
    })
}
