//! Verifies each index against its keys, in every database, branch and snapshot of a pool.

use std::collections::BTreeMap;

use cairn_store::{Db, Record, Result, Role, Store, Tree, View};

use crate::base::failure::Failure;
use crate::index::catalogue;
use crate::index::database_indexes::IndexSet;
use crate::index::document_lengths;
use crate::index::field_values::{Fields, has_source_type, values};
use crate::index::incremental_update::{Index, IndexState, doc_id_of, document};
use crate::index::pending_update::IndexUpdate;
use crate::index::postings::{DocId, ERROR, KEY_BYTES_MAX, Postings};
use crate::index::runs::PostingLists;
use crate::index::vector::{approximate, quantized_codes};
use crate::keyspace::backfill::{BATCH_GROWTH_BYTES, position};

/// Maximum bytes of a key name to show in a finding.
const SHOWN_BYTES: usize = 100;

/// The findings of [`check_indexes`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexReport {
    /// Number of indexes checked, counting each snapshot's and branch's separately.
    pub indexes: u64,
    /// One message per inconsistent index, giving its location, the problem and the remedy.
    pub wrong: Vec<String>,
}

/// Recomputes each index from its keys and compares. A backfilling index may lack the keys beyond
/// its cursor. Reads all keys of the databases that have indexes.
///
/// # Errors
/// [`cairn_store::StoreError::Corrupt`] if the pool is corrupt.
pub fn check_indexes(store: &Store) -> Result<IndexReport> {
    let mut snapshots = Vec::new();
    for snapshot in store.snapshots()? {
        snapshots.extend(store.pin_snapshot(&snapshot.name)?.map(|pin| (snapshot.name, pin)));
    }
    let mut check = Check::default();
    check.root(store.view(), None)?;
    for (name, pin) in &snapshots {
        check.root(pin.view(), Some(name))?;
    }
    Ok(check.report)
}

#[derive(Default)]
struct Check<'a> {
    report: IndexReport,
    /// Verified databases, by the pool offset of their first index. An identical snapshot is not
    /// checked again.
    right: BTreeMap<u64, (View<'a>, Db)>,
}

impl<'a> Check<'a> {
    /// Checks all databases of the live data or of a full snapshot.
    fn root(&mut self, view: View<'a>, snapshot: Option<&[u8]>) -> Result<()> {
        Db::classic().try_for_each(|db| self.database(view, db, snapshot))?;
        view.databases(0, &mut |db, view| {
            // Clients can neither search a merge base nor repair its indexes.
            if db.is_in_table() && view.role(db)? != Some(Role::Base) {
                self.database(*view, db, snapshot)?;
            }
            Ok(true)
        })
    }

    fn database(&mut self, view: View<'a>, db: Db, snapshot: Option<&[u8]>) -> Result<()> {
        let names = catalogue::indexes(&view, db)?;
        let Some(first) = names.first() else { return Ok(()) };
        self.report.indexes += names.len() as u64;
        let place = catalogue::elements(&view, db, first)?.map_or(0, |record| record.offset());
        if let Some(&(other, other_db)) = self.right.get(&place)
            && is_shared((view, db), (other, other_db))?
            && is_shared((view, db.derived()), (other, other_db.derived()))?
        {
            return Ok(());
        }
        let faults = faults(&view, db, &names)?;
        if faults.is_empty() {
            self.right.insert(place, (view, db));
        }
        for (name, fault) in faults {
            self.report.wrong.push(finding(&view, (db, snapshot), name, &fault)?);
        }
        Ok(())
    }
}

/// Returns whether two databases share all their records.
fn is_shared<'a>((view, db): (View<'a>, Db), other: (View<'a>, Db)) -> Result<bool> {
    let mut differs = false;
    view.differences(db, other, 0, u64::MAX, &mut |_, _| {
        differs = true;
        Ok(false)
    })?;
    Ok(!differs)
}

/// Returns the name of each inconsistent index in `db`, with a description of the problem.
fn faults<'n>(view: &View<'_>, db: Db, names: &'n [Vec<u8>]) -> Result<Vec<(&'n [u8], String)>> {
    let (mut faults, mut tallies) = (Vec::new(), BTreeMap::new());
    for name in names {
        match catalogue::find(view, db, name) {
            Ok((index, tree)) => match approximate::find_inconsistency(&index.definition, &tree)? {
                Some(fault) => faults.push((&name[..], fault)),
                None => drop(tallies.insert(&name[..], Tally::new(tree)?)),
            },
            Err(Failure::Store(error)) => return Err(error),
            Err(_) => faults.push((&name[..], "has a definition that cannot be read".to_owned())),
        }
    }
    let set = IndexSet::read(view, db);
    view.scan(db, 0, &mut |record| {
        let key = record.key()?;
        for index in set.covering(&key) {
            if let Some(tally) = tallies.get_mut(&index.name[..]) {
                tally.add(view, index, &key, record)?;
            }
        }
        Ok(true)
    })?;
    for (name, tally) in tallies {
        faults.extend(tally.fault()?.map(|fault| (name, fault)));
    }
    Ok(faults)
}

/// Counts the keys with one kind of fault, and keeps the first as an example.
#[derive(Default)]
struct Keys {
    count: u64,
    first: String,
}

impl Keys {
    fn add(&mut self, key: &[u8]) {
        if self.count == 0 {
            self.first = key[..key.len().min(SHOWN_BYTES)].escape_ascii().to_string();
        }
        self.count += 1;
    }
}

/// An index and the totals expected from the keys checked so far.
struct Tally<'a> {
    tree: Tree<'a>,
    lists: PostingLists,
    state: IndexState,
    missing: Keys,
    differing: Keys,
    documents: u64,
    elements: u64,
    vectors: u64,
    words: u64,
}

impl<'a> Tally<'a> {
    fn new(tree: Tree<'a>) -> Result<Tally<'a>> {
        let (state, missing, differing) =
            (IndexState::of(&tree)?, Keys::default(), Keys::default());
        let (documents, elements, vectors, words) = (0, 0, 0, 0);
        let lists = PostingLists::of(&tree)?;
        Ok(Tally { tree, lists, state, missing, differing, documents, elements, vectors, words })
    }

    fn add(&mut self, view: &View<'_>, index: &Index, key: &[u8], of: &Record<'_>) -> Result<()> {
        let definition = &index.definition;
        if !has_source_type(definition.source, of) || key.len() > KEY_BYTES_MAX {
            return Ok(());
        }
        let values = values(definition, view, Some(of))?;
        // The index's FILTER excludes the key.
        if values.is_empty() {
            return Ok(());
        }
        let form = (definition, self.lists.are_packed());
        let postings = |number, fields: usize| -> Option<Vec<Postings>> {
            let each = Fields::new(&values).take(fields).enumerate();
            each.map(|(at, values)| Postings::of(form, number, at, values).ok()).collect()
        };
        let (all, is_ahead) = (
            definition.fields.len(),
            self.state.is_backfilling() && position(view, index.db, key) >= self.state.cursor,
        );
        let Some(number) = doc_id_of(&self.tree, key)? else {
            // A key with a mistyped value is not indexed, and a large one may have hit a memory
            // limit.
            let max_bytes = if self.state.failures > 0 { BATCH_GROWTH_BYTES } else { u64::MAX };
            let mut change = IndexUpdate::default();
            let is_taken = |(at, values)| {
                let new = Postings::of(form, 0, at, values);
                new.map(|new| change.replace(at, Postings::default(), new)).is_ok()
                    && change.new_bytes <= max_bytes
            };
            let is_due = !is_ahead && !definition.skips_existing;
            if is_due && Fields::new(&values).enumerate().all(is_taken) {
                self.missing.add(key);
            }
            return Ok(());
        };
        let known = document(&self.tree, number)?
            .filter(|(name, known)| *name == key && known.fields <= all)
            .filter(|(_, known)| known.fields == all || is_ahead);
        let is_right = match known.and_then(|(_, it)| Some((it, postings(number, it.fields)?))) {
            Some((known, postings)) => self.has(number, known.words, &postings)?,
            None => false,
        };
        if !is_right {
            self.differing.add(key);
        }
        Ok(())
    }

    /// Adds a document to the totals, and returns whether the index has all its postings.
    fn has(&mut self, number: DocId, words: u32, fields: &[Postings]) -> Result<bool> {
        let len: u64 = fields.iter().map(|postings| u64::from(postings.len)).sum();
        self.documents += 1;
        self.words += len;
        // The key-to-ID and ID-to-key mappings.
        self.elements += 2;
        // Huge weights overflow the count of a document's words.
        let mut has_all = u64::from(words) == len || len > i32::MAX as u64;
        if self.lists.are_packed() {
            let mut length = None;
            document_lengths::walk(&self.tree, number, |row| {
                length = row.of(number);
                false
            })?;
            has_all &= length == Some(words.min(document_lengths::LENGTH_CAP));
        }
        for (at, postings) in fields.iter().enumerate() {
            self.elements += postings.elements.iter().len() as u64;
            for (name, value) in postings.elements.iter() {
                has_all &= self.lists.get(&self.tree, name)?.as_deref() == Some(value);
            }
            if !postings.codes.is_empty() {
                self.vectors += 1;
                let head = quantized_codes::head(at, number);
                let there = self.tree.element(quantized_codes::seek(&self.tree, &head)?.place)?;
                let there = there.map(|element| element.to_vec()).transpose()?;
                has_all &= there.is_some_and(|it| it.strip_prefix(&head) == Some(&postings.codes));
            }
        }
        Ok(has_all)
    }

    /// Describes any inconsistency, once all keys are checked.
    fn fault(&self) -> Result<Option<String>> {
        let Tally { tree, state, missing, differing, .. } = self;
        let notes = tree.names_before(&[ERROR + 1])? - tree.names_before(&[ERROR])?;
        let mut lengths = 0;
        document_lengths::walk(tree, 0, |row| {
            lengths += row.documents().count() as u64;
            true
        })?;
        let entries = self.lists.count_elements(tree)? + lengths.saturating_sub(self.documents)
            - notes
            + tree.len();
        let wanted = self.elements + self.vectors + approximate::count_elements(tree)?;
        Ok(Some(if missing.count > 0 {
            format!("lacks {} of its keys, such as '{}'", missing.count, missing.first)
        } else if differing.count > 0 {
            let Keys { count, first } = differing;
            format!("has other values than {count} of its keys, such as '{first}'")
        } else if entries != wanted {
            format!("has {entries} entries, and its keys account for {wanted}")
        } else if (state.documents, state.words) != (self.documents, self.words) {
            format!(
                "counts {} documents with {} words, and has {} with {}",
                state.documents, state.words, self.documents, self.words
            )
        } else {
            return Ok(None);
        }))
    }
}

/// Formats a finding: the index's location, the problem and the remedy.
fn finding(
    view: &View<'_>,
    (db, snapshot): (Db, Option<&[u8]>),
    name: &[u8],
    fault: &str,
) -> Result<String> {
    let info = view.db_info(db)?.unwrap_or_default();
    let mut place = match info.role {
        Role::Plain => db.to_string(),
        Role::Branch | Role::Base => format!("the branch {} of {}", db.0, db.family()),
        Role::Snapshot => {
            format!("the snapshot '{}' of {}", info.name.escape_ascii(), db.relative(info.origin))
        }
    };
    if let Some(snapshot) = snapshot {
        place += &format!(" in the snapshot '{}' of all data", snapshot.escape_ascii());
    }
    let when = match info.role == Role::Snapshot || snapshot.is_some() {
        true => "a snapshot cannot be changed, so drop it, or after going back to it",
        false => "start the node, and in that database",
    };
    let encoded = catalogue::definition(view, db, name).unwrap_or_default();
    let creation = catalogue::create_args(name, &encoded).into_iter().map(quoted);
    Ok(format!(
        "the index '{}' of {place} {fault}: {when} send FT.DROPINDEX {} (without DD), then {}, and add its \
         aliases again",
        name.escape_ascii(),
        quoted(name),
        creation.collect::<Vec<_>>().join(" ")
    ))
}

/// Quotes an argument for redis-cli.
fn quoted(word: &[u8]) -> String {
    let escaped = word.escape_ascii().to_string();
    match word.is_empty() || word.contains(&b' ') || escaped.len() > word.len() {
        true => format!("\"{escaped}\""),
        false => escaped,
    }
}
