//! Keys that keep the nodes of a sharded cluster full, and must all survive.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::clients::{Answer, History, call};
use super::invariants::Violation;
use super::member::Member;
use super::workloads::next_member;
use super::world::World;

/// The memory limit of the nodes.
pub const MEMORY_BYTES: u64 = 64 << 10;
/// Small, so that a migration's batch fits in a segment of the simulated log.
const VALUE_BYTES: u64 = 1000;

/// The acknowledged keys, oldest first.
#[derive(Clone, Default)]
pub struct Ballast(Arc<Mutex<VecDeque<String>>>);

impl Ballast {
    /// Writes keys until world time `until`. Deletes one now and then, so that other writes succeed.
    pub async fn fill(self, world: Arc<World>, history: History, until: u64) {
        while let Some(member) = next_member(&world, until).await {
            // The first shard starts with a larger limit.
            if !member.shards.is_sharded() {
                continue;
            }
            let number = history.next_value();
            let key = format!("b{number}");
            match call(&world, &member, number, &format!("SETRANGE {key} {VALUE_BYTES} x")).await {
                Answer::Reply(reply, _) if reply.starts_with(':') => self.0.lock().push_back(key),
                Answer::Reply(reply, _) if reply.starts_with("-OOM") => {
                    if member.shards.table().is_moving {
                        world.count("writes refused by full nodes during a migration");
                    }
                    if world.draw(4) == 0 {
                        self.delete_oldest(&world, &history, &member).await;
                    }
                }
                _ => {}
            }
        }
    }

    /// Checks and deletes all keys. Returns false if there is no leader.
    pub async fn release(&self, world: &Arc<World>, history: &History) -> bool {
        while !self.0.lock().is_empty() {
            let Some(member) = world.leader() else { return false };
            self.delete_oldest(world, history, &member).await;
        }
        true
    }

    async fn delete_oldest(&self, world: &Arc<World>, history: &History, member: &Arc<Member>) {
        let Some(key) = self.0.lock().pop_front() else { return };
        match call(world, member, history.next_value(), &format!("DEL {key}")).await {
            Answer::Reply(reply, _) if reply == ":0\r\n" => world.report_violation(Violation {
                invariant: "full nodes lose no keys",
                what: format!("{key} is missing"),
            }),
            Answer::Reply(reply, _) if reply == ":1\r\n" => world.count("ballast keys verified"),
            _ => {}
        }
    }
}
