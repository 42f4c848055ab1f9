//! Commands on [tables](cairn_protocol::table).

use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::table::{DEFINITION_FIELD, ID_BYTES, PARTITIONS, PackedId, partition_of};
use cairn_store::{Encoding, Store, Tree, Type, Value};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{MembersPlan, ReadContext, Touch, WriteContext};
use crate::values::hashes_and_sets::Members;
use crate::values::table::{Gather, Scatter, no_table};

/// The rows that are read from the disk together.
const ROWS_PER_BATCH: usize = 2048;

/// CAIRN.GATHER key [key ...] definition ids
///
/// Replies with the rows that exist, and a byte for each ID that is 1 if its row does.
pub(crate) fn gather(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Gather { keys, definition, ids } = Gather::parse(argv)?;
    let (row_bytes, all_bytes) = (definition.row_bytes, ids.len() * definition.row_bytes);
    cx.check_element_budget(ids.len() as u64)?;
    cx.check_copy_budget(all_bytes as u64)?;
    let mut partitions = [const { None }; PARTITIONS];
    for (partition, key) in partitions.iter_mut().zip(keys) {
        let Some(key) = key else { continue };
        *partition = cx.members(key, Type::Hash)?;
        partition.as_ref().map(|hash| definition.check(hash)).transpose()?;
    }
    // Usually all rows exist, so they are written in one pass behind a header that assumes it.
    w.array(2);
    let (header, mut found) = (w.position(), Vec::with_capacity(ids.len()));
    w.bulk_header(all_bytes);
    let start = w.position();
    if keys.iter().all(Option::is_some) && partitions.iter().all(Option::is_some) {
        w.reserve(all_bytes + ids.len() + 32);
    }
    for_each_row(&partitions, ids, row_bytes, |row| {
        found.push(u8::from(row.is_some()));
        match row {
            Some(row) if row.len() != row_bytes as u64 => {
                Err(Failure::reply("ERR a row does not have the size that its table defines"))
            }
            Some(Value::Inline(bytes)) => {
                w.raw(bytes);
                Ok(())
            }
            Some(large) => Ok(large.read(0..large.len(), |piece| w.raw(piece))?),
            None => Ok(()),
        }
    })?;
    if found.contains(&0) {
        let rows_bytes = w.position() - start;
        w.replace_bulk_header(header..start, rows_bytes);
    }
    w.end_bulk();
    w.bulk(&found);
    Ok(())
}

fn for_each_row(
    partitions: &[Option<Members<'_>>; PARTITIONS],
    ids: &[PackedId],
    row_bytes: usize,
    mut visit: impl FnMut(Option<Value<'_>>) -> Outcome,
) -> Outcome {
    for ids in ids.chunks(ROWS_PER_BATCH) {
        let (mut wanted, mut others) = (Vec::with_capacity(ids.len()), Vec::new());
        for id in ids {
            match &partitions[partition_of(*id)] {
                Some(Members::Tree(tree)) => wanted.push((tree, &id[..])),
                Some(packed) => others.push((wanted.len(), packed.get(id)?)),
                None => others.push((wanted.len(), None)),
            }
        }
        // Each of the others follows the trees' rows that were wanted before it.
        let (mut others, mut done) = (others.into_iter().peekable(), 0);
        Tree::members(&wanted, row_bytes, |row| {
            while let Some((_, other)) = others.next_if(|(after, _)| *after == done) {
                visit(other)?;
            }
            done += 1;
            visit(row)
        })?;
        others.try_for_each(|(_, other)| visit(other))?;
    }
    Ok(())
}

/// Checks that nothing but memory can make a `CAIRN.SCATTER` fail, and returns its arguments.
pub(crate) fn check_scatter<'a>(
    cx: &mut ReadContext<'_>,
    argv: Argv<'a>,
) -> Outcome<Vec<Scatter<'a>>> {
    let all = Scatter::parse_all(argv)?;
    for Scatter { key, definition, ids, .. } in &all {
        match cx.find(key, Touch::Peek)? {
            Some(record) => definition.check(&Members::of(&cx.view, &record, Type::Hash)?)?,
            None if ids.is_empty() => {}
            None => return Err(no_table()),
        }
    }
    Ok(all)
}

/// CAIRN.SCATTER key definition ids rows [key definition ids rows ...]
pub(crate) fn scatter(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let all = check_scatter(&mut cx.as_reader(), argv)?;
    all.iter().try_for_each(|it| cx.store.check_key("a key", it.key))?;
    cx.admit_values(all.iter().map(cost).sum())?;
    let mut added = 0;
    for one in &all {
        let key = cx.key(one.key);
        if one.ids.is_empty() && cx.exists(&key)? {
            continue;
        }
        let plan = MembersPlan { ty: Type::Hash, fresh: Encoding::Hashtable, cost: cost(one) };
        added += cx.change_members(
            &key,
            plan,
            |_| Ok(None),
            |hash| {
                if one.ids.is_empty() {
                    hash.put(DEFINITION_FIELD, one.definition.text)?;
                }
                let mut added = 0;
                for (id, row) in one.ids.iter().zip(one.rows.chunks(one.definition.row_bytes)) {
                    added += i64::from(hash.put(id, row)?);
                }
                hash.set_encoding(Encoding::Hashtable);
                Ok((added, true))
            },
        )?;
    }
    w.int(added);
    Ok(())
}

/// Returns the most bytes that the arguments for one key add.
fn cost(Scatter { key, definition, ids, .. }: &Scatter<'_>) -> u64 {
    match ids.len() as u64 {
        0 => Store::cost(key.len(), (DEFINITION_FIELD.len() + definition.text.len()) as u64),
        rows => rows * Store::member_cost(ID_BYTES, definition.row_bytes as u64),
    }
}

#[cfg(test)]
mod tests;
