//! Modifies a group's PEL. The group and consumer counters are written once, at the end.

use std::collections::BTreeMap;

use cairn_store::StoreError;

use super::StreamEdit;
use super::group::{
    Consumer, Group, NOBODY, Pending, all_of_consumer, consumer_name, group_name, number_name,
    of_consumer_name, pending_name,
};
use super::id::StreamId;
use crate::values::members::Stop;

/// An edit of a consumer group. Must be finished with [`Ledger::close`].
pub(crate) struct Ledger<'x, 'e, 's> {
    pub(crate) edit: &'x mut StreamEdit<'e, 's>,
    name: &'x [u8],
    pub(crate) group: Group,
    /// Change in the pending count of each other consumer, by consumer number.
    more: BTreeMap<u64, i64>,
    /// The selected consumer and its name.
    own: Option<(&'x [u8], Consumer)>,
}

impl<'x, 'e, 's> Ledger<'x, 'e, 's> {
    /// Opens the group `name`, or returns `None` if it does not exist.
    pub(crate) fn open(
        edit: &'x mut StreamEdit<'e, 's>,
        name: &'x [u8],
    ) -> Result<Option<Ledger<'x, 'e, 's>>, Stop> {
        let group = edit.groups()?.group(name)?;
        Ok(group.map(|group| Ledger { edit, name, group, more: BTreeMap::new(), own: None }))
    }

    /// Selects the consumer `name`, creating it if needed, and sets its seen time. Returns whether
    /// it was created. Call this before any change.
    pub(crate) fn serve(&mut self, name: &'x [u8], now_ms: u64) -> Result<bool, Stop> {
        let known = self.edit.groups()?.consumer(self.group.number, name)?;
        let consumer = match known {
            Some(known) => Consumer { seen_ms: now_ms, ..known },
            None => self.add_consumer(name, now_ms)?,
        };
        self.own = Some((name, consumer));
        Ok(known.is_none())
    }

    fn add_consumer(&mut self, name: &[u8], seen_ms: u64) -> Result<Consumer, Stop> {
        let number = self.group.next_consumer;
        self.group.next_consumer += 1;
        self.group.consumers += 1;
        self.edit.put(&number_name(self.group.number, number), name)?;
        Ok(Consumer { number, seen_ms, active_ms: None, pending: 0 })
    }

    /// Returns the selected consumer.
    pub(crate) fn own(&mut self) -> &mut Consumer {
        let (_, consumer) = self.own.as_mut().expect("somebody is served");
        consumer
    }

    pub(crate) fn pending(&self, id: StreamId) -> Result<Option<Pending>, Stop> {
        Ok(self.edit.groups()?.pending(self.group.number, id)?)
    }

    /// Records a pending entry, replacing `before`.
    pub(crate) fn put(
        &mut self,
        id: StreamId,
        pending: Pending,
        before: Option<Pending>,
    ) -> Result<(), Stop> {
        let number = self.group.number;
        if pending.consumer == NOBODY {
            self.edit.note_newer();
        }
        self.edit.put(&pending_name(number, id), &pending.encode())?;
        match before {
            Some(before) if before.consumer == pending.consumer => return Ok(()),
            Some(before) => {
                self.edit.take(&of_consumer_name(number, before.consumer, id))?;
                self.count(before.consumer, -1);
            }
            None => self.group.pending += 1,
        }
        self.assign(id, pending.consumer)
    }

    /// Records the delivery of a new entry. It may already be pending if the group's last ID was
    /// rewound.
    pub(crate) fn deliver(&mut self, id: StreamId, pending: Pending) -> Result<(), Stop> {
        if !self.edit.add(&pending_name(self.group.number, id), &pending.encode())? {
            return self.put(id, pending, self.pending(id)?);
        }
        self.group.pending += 1;
        self.assign(id, pending.consumer)
    }

    fn assign(&mut self, id: StreamId, consumer: u64) -> Result<(), Stop> {
        self.edit.put(&of_consumer_name(self.group.number, consumer, id), &[])?;
        self.count(consumer, 1);
        Ok(())
    }

    /// Adjusts a consumer's pending count.
    fn count(&mut self, consumer: u64, more: i64) {
        match &mut self.own {
            Some((_, own)) if own.number == consumer => {
                own.pending = own.pending.saturating_add_signed(more);
            }
            _ => *self.more.entry(consumer).or_default() += more,
        }
    }

    /// Removes an entry from the PEL.
    pub(crate) fn remove(&mut self, id: StreamId, pending: Pending) -> Result<(), Stop> {
        let number = self.group.number;
        self.edit.take(&pending_name(number, id))?;
        self.edit.take(&of_consumer_name(number, pending.consumer, id))?;
        self.group.pending = self.group.pending.saturating_sub(1);
        self.count(pending.consumer, -1);
        Ok(())
    }

    /// Removes a consumer and its pending entries. Returns their count, or `None` if the consumer
    /// does not exist.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) -> Result<Option<u64>, Stop> {
        let group = self.group.number;
        let Some(consumer) = self.edit.groups()?.consumer(group, name)? else { return Ok(None) };
        let mut ids = Vec::new();
        self.edit.groups()?.each_of_consumer(group, consumer.number, StreamId::MIN, &mut |id| {
            ids.push(id);
            Ok(true)
        })?;
        for id in &ids {
            self.edit.take(&pending_name(group, *id))?;
        }
        self.edit.take_between(all_of_consumer(group, consumer.number))?;
        self.edit.take(&number_name(group, consumer.number))?;
        self.edit.take(&consumer_name(group, name))?;
        self.group.consumers = self.group.consumers.saturating_sub(1);
        self.group.pending = self.group.pending.saturating_sub(ids.len() as u64);
        Ok(Some(ids.len() as u64))
    }

    /// Writes the updated group and consumers.
    pub(crate) fn close(mut self) -> Result<(), Stop> {
        let number = self.group.number;
        if let Some((name, consumer)) = self.own {
            self.edit.put(&consumer_name(number, name), &consumer.encode())?;
        }
        let more = self.more.remove(&NOBODY).unwrap_or(0);
        self.group.returned = self.group.returned.saturating_add_signed(more);
        for (other, more) in self.more {
            let groups = self.edit.groups()?;
            let name = groups.name_of(number, other)?.to_vec();
            let Some(mut consumer) = groups.consumer(number, &name)? else {
                let what = "a consumer of a stream's group without a name";
                return Err(StoreError::corrupt(what, 0).into());
            };
            consumer.pending = consumer.pending.saturating_add_signed(more);
            self.edit.put(&consumer_name(number, &name), &consumer.encode())?;
        }
        self.edit.put(&group_name(self.name), &self.group.encode())?;
        Ok(())
    }
}
