//! Applies merge results to keys. The merge was admitted as a whole, so nothing here is rejected.

use cairn_protocol::compat::Rule;
use cairn_store::{Db, Encoding, Key, Type};

use super::{Growth, MembersPlan, Missing, WriteContext, ZSetPlan};
use crate::base::failure::Outcome;
use crate::values::collection_views::ElementValue;
use crate::values::hashes_and_sets::{EditError, MembersEdit};
use crate::values::list::End;
use crate::values::merging::{MergeEdit, MergedKey};
use crate::values::stream::idempotent_producers::Producers;
use crate::values::zset::ZSetEdit;
use crate::values::{hash, set};

type Parts = [(Vec<u8>, Option<ElementValue>)];

impl WriteContext<'_> {
    /// Applies the result of merging a key with `branch`.
    pub(crate) fn put_merged(&mut self, name: &[u8], merged: &MergedKey, branch: Db) -> Outcome {
        let key = &self.key(name);
        self.named = None;
        self.admission.reset_headroom();
        let old_ms = self.find(key, |record| Ok(record.deadline_ms()))?.flatten();
        match &merged.edit {
            MergeEdit::Keep => {}
            MergeEdit::Remove => self.remove(key).map(drop)?,
            MergeEdit::Take => self.copy((branch, key), self.db, key)?,
            MergeEdit::Parts(Type::ZSet, parts) => self.put_scores(key, parts)?,
            MergeEdit::Parts(Type::Module, parts) => {
                for (name, part) in parts {
                    match part {
                        Some(ElementValue::Entry(shape, body)) => {
                            self.write_entry(key, *shape, name, body)?
                        }
                        _ => self.remove_entry(key, name)?,
                    };
                }
            }
            MergeEdit::Parts(ty, parts) => self.put_members(key, *ty, parts)?,
            MergeEdit::Append(elements) => {
                let (limit, bytes) = (self.limits.list(), elements.iter().map(Vec::len));
                let bytes = bytes.sum::<usize>() as u64;
                self.change_list(key, 0, |list| {
                    list.before_grow(limit, elements.len() as u64, bytes)?;
                    elements.iter().try_for_each(|element| list.push(End::Right, element))
                })?;
            }
            MergeEdit::Entries { from, entries, totals, producer_ids } => {
                let (now_ms, keeps_ids) = (self.now_ms, self.supports(Rule::FullStreamState));
                self.change_stream(key, Growth::Unchecked, |edit| {
                    let later = edit.stream()?.len() - from;
                    if later > 0 {
                        edit.remove(*from, later)?;
                    }
                    entries.iter().try_for_each(|entry| edit.push_plain(entry))?;
                    for id in producer_ids.iter().filter(|_| keeps_ids) {
                        if !Producers::of(edit.groups()?.0)?.memory.is_expired(id.came_ms, now_ms) {
                            // A producer's arrival times must not decrease.
                            Producers::deduplicate(edit, &id.key, id.entry, now_ms)?;
                        }
                    }
                    edit.set_metadata(*totals).map(|()| ((), true))
                })?;
            }
            MergeEdit::Document(change) => self.write_document(key, change, old_ms)?,
        }
        match self.find(key, |record| Ok(record.deadline_ms() != merged.deadline_ms))? {
            Some(true) => self.set_expiry(key, merged.deadline_ms),
            _ => Ok(()),
        }
    }

    fn put_members(&mut self, key: &Key<'_>, ty: Type, parts: &Parts) -> Outcome {
        let (of_hash, of_set) = (self.limits.hash(), self.limits.set());
        let change = |members: &mut MembersEdit<'_, '_>| -> Result<_, EditError> {
            for (name, part) in parts {
                match part {
                    Some(ElementValue::Field { value, deadline_ms }) => {
                        match deadline_ms {
                            Some(deadline_ms) => {
                                members.put_with_expiry(name, value, *deadline_ms)?
                            }
                            None => members.put(name, value)?,
                        };
                        let is_large = of_hash.is_long(name) || of_hash.is_long(value);
                        hash::update_encoding(of_hash, members, is_large);
                    }
                    Some(_) => set::add(of_set, members, name).map(drop)?,
                    None => members.remove(name).map(drop)?,
                }
            }
            Ok(((), true))
        };
        let fresh = if ty == Type::Set { Encoding::Intset } else { Encoding::Listpack };
        self.change_members(key, MembersPlan { ty, fresh, cost: 0 }, |_| Ok(None), change)
    }

    fn put_scores(&mut self, key: &Key<'_>, parts: &Parts) -> Outcome {
        let change = |draft: &mut ZSetEdit<'_, '_>| {
            parts.iter().try_for_each(|(name, part)| match part {
                Some(ElementValue::Score(score)) => {
                    let old = draft.view()?.score(name)?;
                    draft.put(name, *score, old)
                }
                _ => draft.remove(name).map(drop),
            })
        };
        let plan = ZSetPlan { missing: Missing::Create, cost: 0 };
        self.change_zset(key, plan, |_| Ok(None), change).map(drop)
    }
}
