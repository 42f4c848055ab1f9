//! Hears what happens to keys in the shards that this node has no replica of, for clients that want to be told.
//!
//! For each such shard a task asks the node that leads it, again and again: nothing is asked while no client wants
//! to know. The log entry up to which it has heard tells what comes next, whoever leads. Where something may
//! have been missed all clients forget what they keep: after that they keep nothing that could have changed
//! unheard, for what they read from then on was read behind that entry.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::EventClasses;
use cairn_protocol::ids::{LogIndex, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::notifications;
use crate::routing::feed::{Heard, Unheard};
use crate::routing::remote::RemoteShard;
use crate::server::Shared;

/// Between two looks whether a shard is heard by a replica here, while somebody wants to know.
const LOOK: Duration = Duration::from_millis(50);
/// Before another node is asked who leads.
const PAUSE: Duration = Duration::from_millis(10);
/// How often those that do not lead are told what to keep.
const REMIND: Duration = Duration::from_secs(1);
/// For so long a client that wants to be told waits until this node hears of all shards. Those it does not hear of
/// by then nobody leads: nobody can read there either.
const PATIENCE: Duration = Duration::from_secs(2);
/// Between two questions to a leader that cannot tell. Clients that wait for that are refused meanwhile.
const OLDER: Duration = Duration::from_millis(500);

/// Which source told of a log entry first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// This node's replica.
    Here,
    /// Another node.
    There,
}

/// Where two sources tell events of one shard, as while a replica comes or goes: up to where clients were told.
#[derive(Debug)]
pub struct Told(Mutex<Progress>);

/// No entries.
const NOTHING: RangeInclusive<u64> = RangeInclusive::new(1, 0);

#[derive(Debug)]
struct Progress {
    /// The last entry that was told, and by whom.
    last: (LogIndex, Source),
    /// Entries from before other nodes began to tell, which this node's replica has yet to.
    late: RangeInclusive<u64>,
}

impl Told {
    fn new() -> Told {
        Told(Mutex::new(Progress { last: (LogIndex(0), Source::Here), late: NOTHING }))
    }

    /// Other nodes tell what happens behind this entry; `known` is the last that they have told of before.
    fn begin_there(&self, begun: LogIndex, known: Option<LogIndex>) {
        let mut progress = self.0.lock();
        // One that has told nothing so far may come only now, and apply what is long past.
        progress.late = match progress.last {
            (LogIndex(last @ 1..), Source::Here) => last + 1..=begun.0,
            _ => NOTHING,
        };
        if known.is_some_and(|known| begun < known) {
            // The shard has lost its last entries in a crash: others have their places now.
            progress.last = (begun, Source::There);
        }
    }

    /// Whether clients have yet to be told what an entry did; if so, `by` tells all of it.
    pub fn is_news(&self, index: LogIndex, by: Source) -> bool {
        let mut progress = self.0.lock();
        if index > progress.last.0 {
            progress.last = (index, by);
        }
        let is_late = by == Source::Here && progress.late.contains(&index.0);
        if is_late {
            progress.late = index.0..=*progress.late.end();
        }
        is_late || progress.last == (index, by)
    }
}

/// The state of one shard's feed from other nodes.
#[derive(Debug, Default)]
struct Hearing {
    classes: EventClasses,
    /// Its leader cannot tell.
    is_older: bool,
    told: Option<Arc<Told>>,
}

/// The feeds of all shards that other nodes tell of.
#[derive(Debug, Default)]
pub struct Feeds {
    hearings: Mutex<BTreeMap<ShardId, Hearing>>,
    /// Clients may want to be told of something else than before.
    wishes: watch::Sender<()>,
    /// Something is heard that was not.
    news: watch::Sender<()>,
}

impl Feeds {
    /// To be called when clients may want to be told of something else than before.
    pub fn note_wishes(&self) {
        self.wishes.send_replace(());
    }

    /// Up to where clients were told of a shard; None while this node's replica has always told them.
    pub fn told(&self, shard: ShardId) -> Option<Arc<Told>> {
        self.hearings.lock().get(&shard)?.told.clone()
    }

    fn begin(&self, shard: ShardId) -> Arc<Told> {
        let mut hearings = self.hearings.lock();
        let told = &mut hearings.entry(shard).or_default().told;
        Arc::clone(told.get_or_insert_with(|| Arc::new(Told::new())))
    }

    fn note(&self, shard: ShardId, classes: EventClasses, is_older: bool) {
        let mut hearings = self.hearings.lock();
        let hearing = hearings.entry(shard).or_default();
        if (hearing.classes, hearing.is_older) != (classes, is_older) {
            (hearing.classes, hearing.is_older) = (classes, is_older);
            drop(hearings);
            self.news.send_replace(());
        }
    }

    /// Whether all is heard of a shard that clients want to be told; an error where its leader cannot tell.
    fn hears(&self, remote: &RemoteShard, wanted: EventClasses) -> Result<bool, Older> {
        if remote.is_heard_here() {
            return Ok(true);
        }
        match self.hearings.lock().get(&remote.shard()) {
            Some(hearing) if hearing.is_older => Err(Older),
            Some(hearing) => Ok(hearing.classes.contains(wanted)),
            None => Ok(false),
        }
    }
}

/// A node of an older build leads some shard, and cannot tell what happens there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Older;

/// The kinds of events that clients want of shards that are not here.
fn wanted(shared: &Shared) -> EventClasses {
    let kinds = [
        // A read that misses is told of by the node that answers it.
        (true, notifications::events(shared).without(EventClasses::MISSED)),
        (shared.tracking.concerns_all_shards(), EventClasses::CHANGES),
        (shared.pubsub.has_some(), EventClasses::PUBLISHED),
    ];
    let wanted = kinds.into_iter().filter(|(is_wanted, _)| *is_wanted);
    wanted.fold(EventClasses::NONE, |all, (_, classes)| all.or(classes))
}

/// Waits until this node hears of all shards what its clients want to be told.
///
/// # Errors
/// [`Older`].
pub async fn settle(shared: &Shared) -> Result<(), Older> {
    let until = Instant::now() + PATIENCE;
    let mut news = shared.feeds.news.subscribe();
    let mut is_noted = false;
    while shared.shards.is_spread() {
        news.borrow_and_update();
        let (table, wanted) = (shared.shards.table(), wanted(shared));
        let mut hears_all = true;
        for remote in table.remotes() {
            hears_all &= wanted == EventClasses::NONE || shared.feeds.hears(remote, wanted)?;
        }
        if hears_all || Instant::now() >= until {
            break;
        }
        if !std::mem::replace(&mut is_noted, true) {
            shared.feeds.note_wishes();
        }
        // A replica here may come into step, which nobody tells.
        let _ = timeout_at(until.min(Instant::now() + LOOK), news.changed()).await;
    }
    Ok(())
}

/// Hears of each shard for as long as the node runs, for clients that want to be told and for those that wait for
/// keys.
pub async fn follow_all(shared: &Arc<Shared>) {
    let (mut changes, mut followed) = (shared.shards.changes(), BTreeMap::new());
    let mut waits = BTreeMap::new();
    loop {
        changes.borrow_and_update();
        for remote in shared.shards.remotes() {
            let hear = || tokio::spawn(Arc::clone(&remote).hear_of_waits());
            waits.entry(remote.shard()).or_insert_with(hear);
        }
        for remote in shared.shards.table().remotes() {
            if let Entry::Vacant(new) = followed.entry(remote.shard()) {
                new.insert(tokio::spawn(follow(Arc::clone(shared), Arc::clone(remote))));
            }
        }
        // A new shard may be given up before it has keys.
        let is_there = |shard: &ShardId| shared.shards.remote(*shard).is_some();
        waits.extract_if(.., |shard, _| !is_there(shard)).for_each(|(_, task)| task.abort());
        followed.extract_if(.., |shard, _| !is_there(shard)).for_each(|(_, task)| task.abort());
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// How far a shard is heard.
#[derive(Clone, Copy, Default)]
struct HeardUpto {
    /// Clients were told up to this entry; None: of nothing yet.
    upto: Option<LogIndex>,
    /// They have forgotten what they read before this one.
    forgotten: LogIndex,
}

async fn follow(shared: Arc<Shared>, remote: Arc<RemoteShard>) {
    let (shard, mut wishes) = (remote.shard(), shared.feeds.wishes.subscribe());
    let (mut place, mut reminded) = (HeardUpto::default(), None::<Instant>);
    loop {
        wishes.borrow_and_update();
        let classes = wanted(&shared);
        if classes == EventClasses::NONE || remote.is_heard_here() {
            (place, reminded) = Default::default();
            shared.feeds.note(shard, EventClasses::NONE, false);
            let is_idle = classes == EventClasses::NONE;
            let wait = if is_idle { Duration::MAX } else { LOOK };
            let _ = timeout(wait, wishes.changed()).await;
            continue;
        }
        let told = shared.feeds.begin(shard);
        let others_are_wanted =
            async { while wanted(&shared) == classes && wishes.changed().await.is_ok() {} };
        let heard = tokio::select! {
            biased;
            heard = remote.hear(classes, place.upto) => heard,
            () = others_are_wanted => continue,
        };
        match heard {
            Ok(heard) => {
                let upto = heard.upto;
                take(&shared, &told, &mut place, heard, (shard, classes)).await;
                if reminded.is_none_or(|last| last.elapsed() >= REMIND) {
                    reminded = Some(Instant::now());
                    tokio::spawn(timeout(REMIND, Arc::clone(&remote).have_kept(classes, upto)));
                }
            }
            Err(Unheard::Soon) => sleep(PAUSE).await,
            Err(Unheard::Older) => {
                shared.feeds.note(shard, EventClasses::NONE, true);
                sleep(OLDER).await;
                // Those that were told so far would keep what is old.
                shared.tracking.break_off();
            }
        }
    }
}

/// Tells clients what was heard.
async fn take(
    shared: &Shared,
    told: &Told,
    place: &mut HeardUpto,
    heard: Heard,
    (shard, classes): (ShardId, EventClasses),
) {
    let Heard { is_new, since, upto, happenings } = heard;
    if is_new {
        told.begin_there(upto, place.upto);
        place.upto = None;
    }
    if place.upto.is_none_or(|known| since > known.max(place.forgotten)) {
        // Some of what happened before was perhaps not heard.
        shared.tracking.forget_kept(shared, &shared.config.get());
        place.forgotten = since.max(upto);
    }
    place.upto = Some(upto);
    shared.feeds.note(shard, classes, false);
    notifications::deliver(shared, happenings, Some((told, Source::There)), false).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_entry_is_told_once_and_whole_by_whoever_comes_first() {
        let told = Told::new();
        let says = |rows: &[(u64, Source, bool)]| {
            for (index, by, wanted) in rows {
                assert_eq!(told.is_news(LogIndex(*index), *by), *wanted, "{index} by {by:?}");
            }
        };
        use Source::{Here, There};
        says(&[(3, Here, true), (3, Here, true)]);
        told.begin_there(LogIndex(5), None);
        // The replica here lags: what it has yet to tell up to the fifth nobody else tells.
        says(&[(6, There, true), (6, There, true), (4, Here, true), (6, Here, false)]);
        // Another replica may begin with the first entry.
        says(&[(3, Here, false), (6, Here, false)]);
        says(&[(7, Here, true), (7, There, false), (7, Here, true), (8, There, true)]);
        told.begin_there(LogIndex(7), Some(LogIndex(8)));
        says(&[(8, There, true)]);
    }
}
