//! Migrates index definitions. They are sent before the keys, which are indexed on arrival.

use cairn_protocol::command::CommandId;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::Argv;
use cairn_store::{Db, View};

use super::MigrationSink;
use crate::index::catalogue;
use crate::maintenance::backfill::BackfillBatch;

/// The indexes and aliases of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definitions {
    /// Name, encoded definition, and identity, which distinguishes a recreated index.
    indexes: Vec<(Vec<u8>, Vec<u8>, u64)>,
    /// Each alias with its index.
    aliases: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Definitions {
    /// Reads a database's definitions. Corruption is left for commands to report.
    pub fn of(view: &View<'_>, db: Db) -> Definitions {
        let read = |name: Vec<u8>| {
            let encoded = catalogue::definition(view, db, &name).ok()?;
            let state = catalogue::state(view, db, &name).ok()??;
            Some((name, encoded, state.identity))
        };
        let names = catalogue::indexes(view, db).unwrap_or_default();
        Definitions {
            indexes: names.into_iter().filter_map(read).collect(),
            aliases: catalogue::all_aliases(view, db).unwrap_or_default().into_iter().collect(),
        }
    }

    /// Returns the names of the indexes.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.indexes.iter().map(|(name, ..)| &name[..])
    }

    /// Returns the commands with which a client creates an index, its synonyms and its aliases.
    pub fn client_commands<'a>(&'a self, index: &'a [u8]) -> Vec<Vec<&'a [u8]>> {
        let definition = self.indexes.iter().filter(|(name, ..)| name == index);
        let create = definition.map(|(_, encoded, _)| catalogue::create_args(index, encoded));
        let aliases = self.aliases.iter().filter(|(_, name)| name == index);
        create.chain(aliases.map(|(alias, _)| vec![&b"FT.ALIASADD"[..], alias, index])).collect()
    }

    /// Sends operations that drop the indexes `leftovers` in the target's database `to` and create
    /// these.
    ///
    /// # Errors
    /// An error from `bodies`.
    pub fn encode(
        &self,
        to: Db,
        leftovers: &[Vec<u8>],
        bodies: &mut dyn MigrationSink,
    ) -> Result<(), String> {
        let indexes = leftovers.iter().map(|name| (name.clone(), Vec::new(), 0)).collect();
        self.encode_replacing(&Definitions { indexes, aliases: Vec::new() }, to, bodies)
    }

    /// Sends operations that turn the definitions `known` of the target's database `to` into these.
    pub(super) fn encode_replacing(
        &self,
        known: &Definitions,
        to: Db,
        bodies: &mut dyn MigrationSink,
    ) -> Result<(), String> {
        let mut push = |command, words: &[&[u8]]| {
            bodies.push(&mut |out| {
                encode_op(out, command, to.0, Argv::from(words));
                Ok(())
            })
        };
        for (alias, _) in &known.aliases {
            push(CommandId::FtAliasDel, &[b"FT.ALIASDEL", alias])?;
        }
        for (name, _) in known.without(self) {
            push(CommandId::FtDropIndex, &[b"FT.DROPINDEX", name])?;
        }
        for (name, encoded) in self.without(known) {
            push(CommandId::FtCreate, &catalogue::recreate_args(name, encoded))?;
        }
        for (alias, name) in &self.aliases {
            push(CommandId::FtAliasAdd, &[b"FT.ALIASADD", alias, name])?;
        }
        Ok(())
    }

    /// Sends the backfill of the indexes that `known` lacks. If the target did it in the background,
    /// each later fork of `db` would build an index of its own.
    pub(super) fn encode_backfill(
        &self,
        known: &Definitions,
        view: &View<'_>,
        db: Db,
        bodies: &mut dyn MigrationSink,
    ) -> Result<(), String> {
        for (name, _) in self.without(known) {
            let Ok((index, _)) = catalogue::find(view, db, name) else { continue };
            let mut cursor = Some(0);
            while let Some(start) = cursor {
                let batch = BackfillBatch::for_migration(view, &index, start);
                let batch = batch.map_err(|error| error.to_string())?;
                cursor = batch.next_cursor();
                bodies.push(&mut |out| {
                    batch.encode(out);
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// Returns the name and definition of each index that `other` lacks or defines differently.
    fn without<'a>(&'a self, other: &'a Definitions) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let own = self.indexes.iter().filter(|index| !other.indexes.contains(index));
        own.map(|(name, encoded, _)| (&name[..], &encoded[..]))
    }

    /// Flushes the target's copy of a single-shard database, then sends the definitions.
    pub(super) fn encode_after_flush(
        &self,
        to: Db,
        bodies: &mut dyn MigrationSink,
    ) -> Result<(), String> {
        bodies.push(&mut |out| {
            encode_op(out, CommandId::FlushDb, to.0, Argv::from(&[&b"FLUSHDB"[..]]));
            Ok(())
        })?;
        self.encode(to, &[], bodies)
    }
}
