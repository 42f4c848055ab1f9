//! Resolves database names to numbers at the shards that own them.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_engine::{NamesChange, UNKNOWN_NAME, VACANT_NAME};
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::command::CommandId;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Unit;
use cairn_protocol::{WireError, database_name};
use cairn_replica::batch::Batch;
use futures_util::future::join_all;

use super::{Fanout, MIGRATION_TIMEOUT};
use crate::routing::ShardRoute;

/// Lookups per batch: about a millisecond under the lock.
const LOOKUPS_PER_BATCH: usize = 128;
const NO_ANSWER: WireError = WireError::Static(
    "TRYAGAIN no shard has answered the lookup of this database's name: send the command again",
);

/// A lookup of a database's number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NameLookup {
    db: u64,
    text: Vec<u8>,
    allocates: bool,
}

impl NameLookup {
    /// Looks up a database name. With `allocates`, a new name gets a number.
    pub fn of_database(name: &[u8], allocates: bool) -> NameLookup {
        NameLookup { db: database_name::placeholder(name), text: name.to_vec(), allocates }
    }

    /// Like [`NameLookup::of_database`], among a tenant's names.
    pub fn in_tenant(tenant: u64, name: &[u8], allocates: bool) -> NameLookup {
        NameLookup { db: tenant, text: name.to_vec(), allocates }
    }

    /// Looks up a branch of a family. A missing one resolves to a number that every command
    /// rejects.
    pub fn of_branch(family: u64, name: &[u8]) -> NameLookup {
        NameLookup { db: family, text: [b"/", name].concat(), allocates: false }
    }

    /// Creates a lookup that checks whether the number `family` is still assigned to a name.
    pub fn of_number(family: u64) -> NameLookup {
        NameLookup { db: family, text: Vec::new(), allocates: false }
    }

    fn push_read(&self, batch: &mut Batch) {
        let words = [&b"_name"[..], &self.text];
        batch.push_read(CommandId::InternalName.spec(), self.db, Argv::from(&words), false);
    }

    fn push_write(&self, batch: &mut Batch) {
        let give = NamesChange::Assign(&self.text);
        batch.push_encoded(CommandId::InternalNames.spec(), |out| give.encode(out, self.db));
    }
}

impl Fanout<'_> {
    /// Resolves each lookup to a number, `None` for an unknown name, or an error reply. A number
    /// stays valid for [`VACANT_MS`](cairn_engine::database_names::VACANT_MS).
    pub async fn find_numbers(
        &self,
        lookups: &[NameLookup],
    ) -> Vec<Result<Option<u64>, WireError>> {
        let mut answers = vec![Err(NO_ANSWER); lookups.len()];
        for (some, answers) in
            lookups.chunks(LOOKUPS_PER_BATCH).zip(answers.chunks_mut(LOOKUPS_PER_BATCH))
        {
            let mut open: Vec<usize> = (0..some.len()).collect();
            self.ask_holders(some, open.clone(), NameLookup::push_read, answers).await;
            open.retain(|&at| {
                answers[at] == Ok(VACANT_NAME)
                    || answers[at] == Ok(UNKNOWN_NAME) && some[at].allocates
            });
            let writer = Fanout { allows_stale: false, ..*self };
            writer.ask_holders(some, open, NameLookup::push_write, answers).await;
        }
        let number = |reply: i64| (reply > UNKNOWN_NAME).then_some(reply.cast_unsigned());
        answers.into_iter().map(|answer| answer.map(number)).collect()
    }

    /// Sends the unresolved lookups, whose indexes are in `open`, to the shards that own their
    /// slots.
    async fn ask_holders(
        &self,
        lookups: &[NameLookup],
        mut open: Vec<usize>,
        push: fn(&NameLookup, &mut Batch),
        answers: &mut [Result<i64, WireError>],
    ) {
        let (start, first) = (clock::now(), ShardRoute::Local(Arc::clone(self.shards.first())));
        let unit = |at: usize| Unit::of_family(lookups[at].db);
        open.iter().for_each(|&at| answers[at] = Err(NO_ANSWER));
        let mut backoff = Backoff::fast();
        while !open.is_empty() && start.elapsed() < MIGRATION_TIMEOUT {
            let (table, mut parts) = (self.shards.table(), BTreeMap::<_, Vec<usize>>::new());
            open.drain(..).for_each(|at| parts.entry(table.holder(unit(at))).or_default().push(at));
            let requests = parts.iter().map(|(shard, part)| {
                let fill =
                    move |batch: &mut Batch| part.iter().for_each(|&at| push(&lookups[at], batch));
                self.ask_for_each(table.route(*shard).unwrap_or(&first), fill)
            });
            for (lane, (shard, part)) in join_all(requests).await.into_iter().zip(&parts) {
                // Lookups are idempotent, so retry those whose outcome is unknown.
                let Ok(lane) = lane else {
                    open.extend(part);
                    continue;
                };
                for (&at, (reply, is_wrong_shard)) in part.iter().zip(lane.each()) {
                    if is_wrong_shard {
                        table.record_misroute(unit(at), *shard);
                        open.push(at);
                    } else {
                        answers[at] = integer_in(reply);
                    }
                }
            }
            if !open.is_empty() {
                backoff.wait().await;
            }
        }
    }
}

/// Parses a shard's integer reply.
///
/// # Errors
/// The shard's error reply.
pub fn integer_in(reply: &[u8]) -> Result<i64, WireError> {
    let text = reply.get(1..).unwrap_or_default().trim_ascii_end();
    parse_i64(text).ok_or_else(|| WireError::Custom(String::from_utf8_lossy(text).into_owned()))
}
