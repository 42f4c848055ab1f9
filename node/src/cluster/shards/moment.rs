//! Snapshots of all shards at one moment.
//!
//! The node that steers has each shard hold its clients, then has all shards take or drop the snapshot, or go back to
//! it, and then lets the clients go on. So nothing that was acknowledged before is missing anywhere, and nothing
//! later is there. Each shard's own state says that its clients are held, and the map says that a rollback has
//! begun: if the node that steers dies in between, the next one finishes it.

use std::time::Duration;

use cairn_engine::{UnitsChange, encode_units};
use cairn_protocol::Cause;
use cairn_protocol::command::{AnsweredBy, CommandId};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::{Rollback, Run, ShardMap};
use futures_util::future::join_all;

use super::Keeper;
use super::plan::empty_shards;
use crate::ops::clock;
use crate::shard::batch::{Batch, Submission, error_code};

/// For so long a shard that does not answer is asked again.
const PATIENCE: Duration = Duration::from_secs(5);
/// Between two tries.
const PAUSE: Duration = Duration::from_millis(20);

/// A change of a snapshot, in all shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotOrder {
    /// It is taken.
    Create(Vec<u8>),
    /// It is forgotten.
    Drop(Vec<u8>),
    /// All data are what it holds.
    RollBack(Rollback),
}

impl SnapshotOrder {
    /// As text without blanks.
    pub fn encode(&self) -> String {
        let (kind, rollback) = match self {
            SnapshotOrder::Create(name) => {
                ('c', Rollback { name: name.clone(), drops_later: false })
            }
            SnapshotOrder::Drop(name) => ('d', Rollback { name: name.clone(), drops_later: false }),
            SnapshotOrder::RollBack(rollback) => ('r', rollback.clone()),
        };
        format!("{kind}{}", rollback.encode())
    }

    /// Reads that.
    pub fn decode(text: &str) -> Option<SnapshotOrder> {
        let (kind, rest) = text.split_at_checked(1)?;
        let rollback = Rollback::decode(rest)?;
        Some(match kind {
            "c" => SnapshotOrder::Create(rollback.name),
            "d" => SnapshotOrder::Drop(rollback.name),
            "r" => SnapshotOrder::RollBack(rollback),
            _ => return None,
        })
    }
}

impl Keeper {
    /// Does that in all shards. An error is what the client is told, with its code.
    pub(super) async fn change_snapshots(
        &self,
        map: &ShardMap,
        order: SnapshotOrder,
    ) -> Result<String, String> {
        let is_dropped = matches!(order, SnapshotOrder::Drop(_));
        // New shards get their keys in a moment, and a snapshot would hold those where they are.
        let is_moving = map.is_moving() || !empty_shards(map).is_empty();
        if !is_dropped && (is_moving || map.rollback.is_some()) {
            return Err("TRYAGAIN keys are on their way from one shard to another".to_owned());
        }
        let shards: Vec<ShardId> = map.shards.keys().copied().collect();
        match order {
            SnapshotOrder::Create(name) => self.create(&shards, &name).await?,
            SnapshotOrder::Drop(name) => {
                let dropped = self.in_all(&shards, CommandId::SnapshotDrop, &[&name]).await;
                // One that some shards lack was never whole.
                let is_known = dropped.iter().any(Result::is_ok);
                let lacks = |done: &Result<(), String>| {
                    done.as_ref().is_err_and(|why| Cause::of(why) == Some(Cause::NoSnapshot))
                };
                all_of(dropped.into_iter().filter(|done| !is_known || !lacks(done)).collect())?;
            }
            SnapshotOrder::RollBack(rollback) => {
                all_of(self.in_all(&shards, CommandId::SnapshotInfo, &[&rollback.name]).await)?;
                let mut begun = map.clone();
                begun.rollback = Some(rollback);
                self.agree(begun).await?;
                let begun = self.kept_map().ok_or("there is no map of the shards")?;
                self.finish_rollback(&begun).await?;
            }
        }
        Ok("OK".to_owned())
    }

    async fn create(&self, shards: &[ShardId], name: &[u8]) -> Result<(), String> {
        // Clients must not wait for a shard that does not answer.
        all_of(self.in_all(shards, CommandId::SnapshotInfo, &[]).await)?;
        let held = all_of(self.in_all_units(shards, UnitsChange::Hold).await);
        let created = match held {
            Ok(()) => self.in_all(shards, CommandId::SnapshotCreate, &[name]).await,
            Err(why) => vec![Err(why)],
        };
        let released = self.in_all_units(shards, UnitsChange::Release).await;
        let is_new = created.iter().any(Result::is_ok);
        let done = all_of(created).and_then(|()| {
            // Somebody else steers by now, and has let clients go on before all was done.
            all_of(released).map_err(|_| "TRYAGAIN the shards had no common moment".to_owned())
        });
        if done.is_err() && is_new {
            // Where it was there before, it was there everywhere.
            self.in_all(shards, CommandId::SnapshotDrop, &[name]).await;
        }
        done
    }

    /// Goes on with a rollback that has begun, to its end.
    ///
    /// # Errors
    /// The error of a shard; if the shards refuse the rollback, it is over and nothing has changed.
    pub(super) async fn finish_rollback(&self, map: &ShardMap) -> Result<(), String> {
        let Some(Rollback { name, drops_later }) = &map.rollback else { return Ok(()) };
        let shards: Vec<ShardId> = map.shards.keys().copied().collect();
        let words: &[&[u8]] = if *drops_later { &[name, b"DROPLATER"] } else { &[name] };
        all_of(self.in_all_units(&shards, UnitsChange::Hold).await)?;
        // Snapshots are the same in all shards. So what the first one refuses all would.
        let (first, others) = shards.split_at(1.min(shards.len()));
        let first = all_of(self.in_all(first, CommandId::SnapshotRollback, words).await);
        let is_refused = first.as_ref().is_err_and(|why| {
            matches!(Cause::of(why), Some(Cause::NoSnapshot | Cause::LaterSnapshots))
        });
        if !is_refused {
            first.clone()?;
            all_of(self.in_all(others, CommandId::SnapshotRollback, words).await)?;
        }
        // It is over before clients go on: what they write then must not be rolled back again.
        let mut over = map.clone();
        over.rollback = None;
        self.agree(over).await?;
        // They were held when the snapshot was taken, and so they are again. Whom this does not reach is let go by
        // whoever steers.
        self.in_all_units(&shards, UnitsChange::Release).await;
        first
    }

    /// Lets clients go on that somebody has left waiting who steered before.
    pub(super) async fn release_held(&self, map: &ShardMap) {
        let is_held =
            |shard: &&ShardId| self.standings.led(**shard).is_some_and(|(_, led)| led.is_held);
        let held: Vec<ShardId> = map.shards.keys().filter(is_held).copied().collect();
        if !held.is_empty() {
            self.in_all_units(&held, UnitsChange::Release).await;
        }
    }

    async fn in_all_units(
        &self,
        shards: &[ShardId],
        change: UnitsChange,
    ) -> Vec<Result<(), String>> {
        let spec = CommandId::InternalUnits.spec();
        let fill = |batch: &mut Batch| {
            batch.push_encoded(spec, |out| encode_units(out, change, Run::ALL, 0));
        };
        join_all(shards.iter().map(|shard| self.ask_shard(*shard, fill))).await
    }

    async fn in_all(
        &self,
        shards: &[ShardId],
        command: CommandId,
        words: &[&[u8]],
    ) -> Vec<Result<(), String>> {
        let spec = command.spec();
        let argv: Vec<&[u8]> = [&b"CAIRN.SNAPSHOT"[..], spec.short_name().as_bytes()]
            .iter()
            .chain(words)
            .copied()
            .collect();
        let fill = |batch: &mut Batch| match spec.answered_by {
            AnsweredBy::Read => batch.push_read(spec, 0, Argv::from(&argv[..]), false),
            _ => batch.push_write(spec, 0, Argv::from(&argv[..]), false),
        };
        join_all(shards.iter().map(|shard| self.ask_shard(*shard, fill))).await
    }

    /// Has a shard do something that may be done twice; the error that it answers, if it does.
    async fn ask_shard(&self, shard: ShardId, fill: impl Fn(&mut Batch)) -> Result<(), String> {
        let start = clock::now();
        loop {
            if let Some(way) = self.shards.table().way(shard) {
                let mut submission = Submission::new();
                fill(&mut submission.batch());
                if way.run(&mut submission, 0, &self.stats).await.is_ok() {
                    let mut reply = Vec::new();
                    submission.batch().take_replies(&mut reply);
                    let text = || String::from_utf8_lossy(&reply[1..]).trim_end().to_owned();
                    return match (error_code(&reply), &reply[..]) {
                        (Some(_), _) => Err(text()),
                        (None, b":0\r\n") => Err("TRYAGAIN it was done already".to_owned()),
                        _ => Ok(()),
                    };
                }
            }
            if start.elapsed() > PATIENCE {
                return Err(format!("CLUSTERDOWN shard {shard} does not answer"));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// The first error of several.
fn all_of(results: Vec<Result<(), String>>) -> Result<(), String> {
    results.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_travel_as_text_whatever_the_name() {
        let name = b"a b\r\n\xff".to_vec();
        for order in [
            SnapshotOrder::Create(name.clone()),
            SnapshotOrder::Drop(Vec::new()),
            SnapshotOrder::RollBack(Rollback { name: name.clone(), drops_later: true }),
            SnapshotOrder::RollBack(Rollback { name, drops_later: false }),
        ] {
            let text = order.encode();
            assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric()));
            assert_eq!(SnapshotOrder::decode(&text), Some(order));
        }
        assert_eq!(SnapshotOrder::decode("x"), None);
        assert_eq!(SnapshotOrder::decode(""), None);
    }
}
