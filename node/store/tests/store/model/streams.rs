//! Checks streams against a model made of a vector and a map.

use super::*;
use cairn_store::STREAM_WORDS;

const STREAM: Meta = Meta { ty: Type::Stream, encoding: Encoding::Stream, deadline_ms: None };

/// A stream in the model. Entries start with an ascending number.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct StreamModel {
    words: [u64; STREAM_WORDS],
    entries: Vec<Vec<u8>>,
    named: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl StreamModel {
    fn first_at_or_after(&self, number: u32) -> usize {
        self.entries.partition_point(|entry| entry[..4] < number.to_be_bytes()[..])
    }
}

pub fn read_stream(tree: &Tree<'_>) -> StreamModel {
    let (mut named, words) = (Vec::new(), tree.words().unwrap());
    tree.named_from(b"", false, &mut |name, value| {
        named.push((name.to_vec(), value.to_vec()));
        Ok(true)
    })
    .unwrap();
    assert!(named.is_sorted());
    StreamModel { words, entries: elements(tree), named: named.into_iter().collect() }
}

/// Appends an entry.
fn push(edit: &mut cairn_store::Edit<'_>, model: &mut StreamModel, rng: &mut Rng) {
    let last =
        model.entries.last().map_or(0, |last| u32::from_be_bytes(*last.first_chunk().unwrap()));
    let mut entry = (last + 1 + rng.below(3) as u32).to_be_bytes().to_vec();
    entry.extend(value(rng));
    edit.list_push_back(&entry).unwrap();
    model.entries.push(entry);
}

/// A name short enough for the second list.
fn name(rng: &mut Rng) -> Vec<u8> {
    let mut name = member(rng);
    name.truncate(2000);
    name
}

fn put(edit: &mut cairn_store::Edit<'_>, model: &mut StreamModel, rng: &mut Rng) {
    let (name, value) = (name(rng), vec![7; rng.below(60) as usize]);
    let is_new = model.named.insert(name.clone(), value.clone()).is_none();
    assert_eq!(edit.put_named(&name, &value).unwrap(), is_new);
}

/// Stores a random, possibly empty stream at a key.
pub fn build(store: &mut Store, model: &mut Content, rng: &mut Rng, at: (u64, Vec<u8>)) {
    let (deadline_ms, mut kept) = (random_expiry(rng), StreamModel::default());
    let (entries, named) = ([0, 3, 200][rng.below(3) as usize], [0, 3, 300][rng.below(3) as usize]);
    let key = store.key(&at.1);
    let done = store.build(Db(at.0), &key, Meta { deadline_ms, ..STREAM }, |edit| {
        (0..entries).for_each(|_| push(edit, &mut kept, rng));
        (0..named).for_each(|_| put(edit, &mut kept, rng));
        Ok::<(), StoreError>(())
    });
    done.unwrap();
    model.insert(at, (super::ModelValue::Stream(kept), deadline_ms));
}

pub fn edit(store: &mut Store, model: &mut Content, rng: &mut Rng, at: (u64, Vec<u8>)) {
    let key = store.key(&at.1);
    let Some((super::ModelValue::Stream(kept), _)) = model.get_mut(&at) else { return };
    let done = store.edit(Db(at.0), &key, |edit| -> Result<(), StoreError> {
        for _ in 0..rng.below(30) {
            let len = kept.entries.len() as u64;
            match rng.below(20) {
                0..=6 => push(edit, kept, rng),
                7..=12 => put(edit, kept, rng),
                13..=14 => {
                    let name = name(rng);
                    let was = kept.named.remove(&name).is_some();
                    assert_eq!(edit.remove_named(&name)?, was);
                }
                15 => {
                    let mut ends = [name(rng), name(rng)];
                    ends.sort();
                    edit.remove_named_between(&ends[0], &ends[1])?;
                    kept.named.retain(|name, _| *name < ends[0] || *name >= ends[1]);
                }
                16 => {
                    let count = rng.below(len + 1);
                    edit.list_remove(0, count)?;
                    kept.entries.drain(..count as usize);
                }
                17 if len > 0 => {
                    let place = rng.below(len);
                    edit.list_remove(place, 1)?;
                    kept.entries.remove(place as usize);
                }
                _ => {
                    kept.words[rng.below(STREAM_WORDS as u64) as usize] = rng.next();
                    edit.set_words(kept.words)?;
                }
            }
            check_lookups(&edit.tree()?, kept, rng)?;
        }
        Ok(())
    });
    assert!(done.unwrap().is_some(), "an empty stream stays");
}

/// Checks the lookup of one random entry and one random name against the model.
fn check_lookups(tree: &Tree<'_>, kept: &StreamModel, rng: &mut Rng) -> Result<(), StoreError> {
    let number = rng.below(2 * kept.entries.len() as u64 + 3) as u32;
    let found = tree.seek(|entry| Ok(entry[..4].cmp(&number.to_be_bytes())))?;
    let place = kept.first_at_or_after(number);
    assert_eq!(found.place, place as u64);
    let there = kept.entries.get(place).is_some_and(|entry| entry[..4] == number.to_be_bytes());
    assert_eq!(found.is_there, there);
    let name = name(rng);
    assert_eq!(tree.named(&name)?, kept.named.get(&name).map(Vec::as_slice));
    let mut before = None;
    tree.named_from(&name, true, &mut |name, _| {
        before = Some(name.to_vec());
        Ok(false)
    })?;
    assert_eq!(before.as_ref(), kept.named.range(..name).next_back().map(|(name, _)| name));
    Ok(())
}
