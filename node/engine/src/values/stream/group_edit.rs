//! Modifies a group's PEL. The group and consumer counters are written once, at the end.

use std::collections::BTreeMap;

use cairn_store::StoreError;

use super::StreamEdit;
use super::group::{
    Consumer, Group, NO_CONSUMER, Pending, consumer_name, consumer_pel_name, consumer_pel_range,
    group_name, number_name, pending_name,
};
use super::id::StreamId;
use crate::values::hashes_and_sets::EditError;

/// An edit of a consumer group. Must be finished with [`GroupEdit::close`].
pub(crate) struct GroupEdit<'x, 'e, 's> {
    pub(crate) edit: &'x mut StreamEdit<'e, 's>,
    name: &'x [u8],
    pub(crate) group: Group,
    /// Change in the pending count of each other consumer, by consumer number.
    more: BTreeMap<u64, i64>,
    /// The selected consumer and its name.
    own: Option<(&'x [u8], Consumer)>,
}

impl<'x, 'e, 's> GroupEdit<'x, 'e, 's> {
    /// Opens the group `name`, or returns `None` if it does not exist.
    pub(crate) fn open(
        edit: &'x mut StreamEdit<'e, 's>,
        name: &'x [u8],
    ) -> Result<Option<GroupEdit<'x, 'e, 's>>, EditError> {
        let group = edit.groups()?.group(name)?;
        Ok(group.map(|group| GroupEdit { edit, name, group, more: BTreeMap::new(), own: None }))
    }

    /// Selects the consumer `name`, creating it if needed, and sets its seen time. Returns whether
    /// it was created. Call this before any change.
    pub(crate) fn select_consumer(
        &mut self,
        name: &'x [u8],
        now_ms: u64,
    ) -> Result<bool, EditError> {
        let known = self.edit.groups()?.consumer(self.group.number, name)?;
        let consumer = match known {
            Some(known) => Consumer { seen_ms: now_ms, ..known },
            None => self.add_consumer(name, now_ms)?,
        };
        self.own = Some((name, consumer));
        Ok(known.is_none())
    }

    fn add_consumer(&mut self, name: &[u8], seen_ms: u64) -> Result<Consumer, EditError> {
        let number = self.group.next_consumer;
        self.group.next_consumer += 1;
        self.group.consumers += 1;
        self.edit.put(&number_name(self.group.number, number), name)?;
        Ok(Consumer { number, seen_ms, active_ms: None, pending: 0 })
    }

    /// Returns the selected consumer.
    pub(crate) fn consumer_mut(&mut self) -> &mut Consumer {
        let (_, consumer) = self.own.as_mut().expect("somebody is served");
        consumer
    }

    pub(crate) fn pending(&self, id: StreamId) -> Result<Option<Pending>, EditError> {
        Ok(self.edit.groups()?.pending(self.group.number, id)?)
    }

    /// Adds or updates a PEL entry. `before` is its previous state, if it was already pending.
    pub(crate) fn put(
        &mut self,
        id: StreamId,
        pending: Pending,
        before: Option<Pending>,
    ) -> Result<(), EditError> {
        let number = self.group.number;
        if pending.consumer == NO_CONSUMER {
            self.edit.mark_newer_format();
        }
        self.edit.put(&pending_name(number, id), &pending.encode())?;
        match before {
            Some(before) if before.consumer == pending.consumer => return Ok(()),
            Some(before) => {
                self.edit.remove_named(&consumer_pel_name(number, before.consumer, id))?;
                self.adjust_pending(before.consumer, -1);
            }
            None => self.group.pending += 1,
        }
        self.assign(id, pending.consumer)
    }

    /// Records the delivery of a new entry. It may already be pending if the group's last ID was
    /// rewound.
    pub(crate) fn deliver(&mut self, id: StreamId, pending: Pending) -> Result<(), EditError> {
        if !self.edit.add(&pending_name(self.group.number, id), &pending.encode())? {
            return self.put(id, pending, self.pending(id)?);
        }
        self.group.pending += 1;
        self.assign(id, pending.consumer)
    }

    fn assign(&mut self, id: StreamId, consumer: u64) -> Result<(), EditError> {
        self.edit.put(&consumer_pel_name(self.group.number, consumer, id), &[])?;
        self.adjust_pending(consumer, 1);
        Ok(())
    }

    /// Adjusts a consumer's pending count.
    fn adjust_pending(&mut self, consumer: u64, more: i64) {
        match &mut self.own {
            Some((_, own)) if own.number == consumer => {
                own.pending = own.pending.saturating_add_signed(more);
            }
            _ => *self.more.entry(consumer).or_default() += more,
        }
    }

    /// Removes an entry from the PEL.
    pub(crate) fn remove(&mut self, id: StreamId, pending: Pending) -> Result<(), EditError> {
        let number = self.group.number;
        self.edit.remove_named(&pending_name(number, id))?;
        self.edit.remove_named(&consumer_pel_name(number, pending.consumer, id))?;
        self.group.pending = self.group.pending.saturating_sub(1);
        self.adjust_pending(pending.consumer, -1);
        Ok(())
    }

    /// Removes a consumer and its pending entries. Returns their count, or `None` if the consumer
    /// does not exist.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) -> Result<Option<u64>, EditError> {
        let group = self.group.number;
        let Some(consumer) = self.edit.groups()?.consumer(group, name)? else { return Ok(None) };
        let mut ids = Vec::new();
        self.edit.groups()?.each_consumer_pending(
            group,
            consumer.number,
            StreamId::MIN,
            &mut |id| {
                ids.push(id);
                Ok(true)
            },
        )?;
        for id in &ids {
            self.edit.remove_named(&pending_name(group, *id))?;
        }
        self.edit.remove_named_range(consumer_pel_range(group, consumer.number))?;
        self.edit.remove_named(&number_name(group, consumer.number))?;
        self.edit.remove_named(&consumer_name(group, name))?;
        self.group.consumers = self.group.consumers.saturating_sub(1);
        self.group.pending = self.group.pending.saturating_sub(ids.len() as u64);
        Ok(Some(ids.len() as u64))
    }

    /// Writes the updated group and consumers.
    pub(crate) fn close(mut self) -> Result<(), EditError> {
        let number = self.group.number;
        if let Some((name, consumer)) = self.own {
            self.edit.put(&consumer_name(number, name), &consumer.encode())?;
        }
        let more = self.more.remove(&NO_CONSUMER).unwrap_or(0);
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
