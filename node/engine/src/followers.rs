//! Upper bounds on the room that operations take in the pool for data derived from their keys. The bounds are computed
//! before the operations are proposed.

use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::{Categories, Space};
use cairn_protocol::command::{CommandId, databases};
use cairn_protocol::op::OpRef;
use cairn_store::{Db, Demand, Record, Role, Store, Ways};

use crate::apply::Engine;
use crate::commands::search::keys_of_index;
use crate::data::json::Document;
use crate::json_room::given_documents;
use crate::keyspace::derived::{Places, Request};
use crate::search::catalogue;

/// Parts of derived data that an operation may change however few its bytes are, for each of its keys...
const FEW_PLACES: u64 = 300;
/// ... and bytes of an operation for each further part.
const BYTES_A_PLACE: u64 = 2;

/// Commands that write values which no index covers. They may replace a document, and its index shrinks then.
const MAKE_NO_DOCUMENTS: [Categories; 8] = [
    Categories::STRING,
    Categories::BITMAP,
    Categories::HYPERLOGLOG,
    Categories::LIST,
    Categories::SET,
    Categories::SORTEDSET,
    Categories::GEO,
    Categories::STREAM,
];

impl Engine {
    /// Whether any database has derived data.
    pub(crate) fn has_derived(&self) -> bool {
        let view = || self.store.view();
        let follows = || view().totals().derived_bytes > 0 || self.derived.follow_classic(&view());
        self.store.may_have_derived() && follows()
    }

    /// A quick bound on the room that derived data may take for operations of so many bytes.
    pub fn demand_of_derived_at_most(&self, bytes: u64, ops: u64) -> Demand {
        if !self.has_derived() {
            return Demand::default();
        }
        let count = bytes / BYTES_A_PLACE + ops * FEW_PLACES;
        self.demand_of_places(
            Places { count, bytes: count * 32 + 2 * bytes },
            0,
            &mut Ways::default(),
        )
    }

    /// `uncounted_bytes` of derived data are held beside those in the store's sums.
    fn demand_of_places(&self, places: Places, uncounted_bytes: u64, ways: &mut Ways) -> Demand {
        let databases = Db::classic().map(Db::derived);
        let held: u64 = databases.map(|db| self.store.content_bytes_of(db)).sum();
        let held = held.saturating_add(self.store.view().totals().derived_bytes + uncounted_bytes);
        Store::demand_of_names(held, places.count, places.bytes, ways)
    }

    /// The room that derived data may take for an operation.
    pub(crate) fn demand_of_derived(&self, op: &OpRef<'_>, ways: &mut Ways) -> Demand {
        let (places, mut keys) = (self.places(op), Demand::default());
        if op.command == CommandId::FtDropIndex && op.argv().len() > 2 {
            let (view, db) = (self.store.view(), Db(op.db));
            let names = self.keys_dropped(op);
            let bytes =
                names.iter().map(|name| ways.delete(&view, db, &view.key(name)).unwrap_or(0));
            keys = Demand::of_nodes(bytes.sum()).and(Store::demand_of_drop());
        }
        match places.count {
            0 => keys,
            _ => self.demand_of_places(places, self.derived_of_snapshot(Db(op.db)), ways).and(keys),
        }
    }

    /// The bytes of a snapshot's derived data, which are in no sum; 0 for any other database. A snapshot is written to
    /// when it comes from another shard, and when its indexes are filled.
    pub(crate) fn derived_of_snapshot(&self, db: Db) -> u64 {
        let view = self.store.view();
        match db.member() >= Db::CLASSIC && matches!(view.role(db), Ok(Some(Role::Snapshot))) {
            true => view.content_bytes(db.derived()),
            false => 0,
        }
    }

    /// The definition that FT.ALTER writes again.
    pub(crate) fn definition_bytes(&self, op: &OpRef<'_>) -> u64 {
        let (view, db) = (self.store.view(), Db(op.db));
        let index = op.argv().get(1).unwrap_or_default();
        let name = catalogue::resolve(&view, db, index);
        let kept = name.and_then(|name| catalogue::definition(&view, db, &name));
        kept.map_or(0, |kept| kept.len() as u64)
    }

    /// Documents that an operation on indexes takes in or deletes.
    pub(crate) fn effort_of_documents(&self, op: &OpRef<'_>) -> u64 {
        match op.command.spec().space {
            Space::Index if op.argv().len() > 2 => 10 * self.keys_dropped(op).len() as u64,
            _ => 10 * op.argv().len() as u64,
        }
    }

    /// How much derived data may grow by an operation.
    pub(crate) fn growth_of_derived(&self, op: &OpRef<'_>) -> u64 {
        let is_of = |family: &Categories| op.command.spec().categories.contains(*family);
        if !self.has_derived() || MAKE_NO_DOCUMENTS.iter().any(is_of) {
            return 0;
        }
        self.places(op).bytes
    }

    /// The keys that go with an index.
    fn keys_dropped(&self, op: &OpRef<'_>) -> Vec<Vec<u8>> {
        let index = op.argv().get(1).unwrap_or_default();
        let (view, db) = (self.store.view(), Db(op.db));
        let name = catalogue::resolve(&view, db, index);
        let found = name.and_then(|name| catalogue::tree(&view, db, &name));
        found.ok().and_then(|tree| keys_of_index(&tree).ok()).unwrap_or_default()
    }

    /// The parts of derived data that an operation may change.
    fn places(&self, op: &OpRef<'_>) -> Places {
        let (spec, argv, db) = (op.command.spec(), op.argv(), Db(op.db));
        let dropped = match spec.space {
            Space::Index if argv.len() > 2 => self.keys_dropped(op),
            _ => Vec::new(),
        };
        let from = match spec.space {
            Space::Deleted if spec.keys.is_empty() => 1,
            Space::Evicted => 2,
            Space::Indexed => 3,
            _ => argv.len(),
        };
        let mut names: Vec<&[u8]> = keys_of(spec, argv).filter_map(|at| argv.get(at)).collect();
        names.extend((from..argv.len()).filter_map(|at| argv.get(at)));
        names.extend(dropped.iter().map(Vec::as_slice));
        // The copy, or the key itself, may come into another database.
        let dbs = std::iter::once(db).chain(databases::named(spec.id, argv).map(|(_, db)| Db(db)));
        let view = self.store.view();
        let dbs: Vec<Db> = dbs.collect();
        let following = |name: &[u8]| -> Vec<_> {
            dbs.iter().flat_map(|db| self.derived.of(&view, *db, name)).collect()
        };
        let is_followed = |name: &&[u8]| !following(name).is_empty();
        if !names.iter().any(is_followed) {
            return Places::default();
        }
        // Whatever one of them holds may come to another.
        let moves =
            !matches!(spec.space, Space::Deleted | Space::Evicted | Space::Indexed | Space::Index);
        let fields = spec.categories.contains(Categories::HASH).then_some(argv);
        let edits_document = spec.space == Space::Document;
        // An index covers none of the other values that commands make from other keys.
        let made = match spec.space {
            Space::Restored | Space::Document => self.made(op).content_bytes,
            Space::Fields | Space::ExpiringFields if op.has_staged() => self.staged_bytes(op),
            _ => 0,
        };
        let records: Vec<Option<Record<'_>>> =
            names.iter().map(|name| self.record(db, name)).collect();
        let (mut sum, documents) = (Places::default(), given_documents(op));
        for (name, record) in names.iter().zip(&records).filter(|(name, _)| is_followed(name)) {
            let sources: &[Option<Record<'_>>] =
                if moves && names.len() < 8 { &records } else { std::slice::from_ref(record) };
            let parsed = documents.get(name).and_then(Option::as_ref);
            let given = parsed.map(|parsed| Document::of(&parsed.bytes));
            let made_bytes = if given.is_some() { 0 } else { made };
            let request = Request { key: name, fields, edits_document, made_bytes, given };
            for derived in following(name) {
                let places = derived.places(&view, sources, &request);
                sum.count = sum.count.saturating_add(places.count);
                sum.bytes = sum.bytes.saturating_add(places.bytes);
            }
        }
        let only_removes = matches!(spec.space, Space::Deleted | Space::Evicted | Space::Index);
        Places { bytes: if only_removes { 0 } else { sum.bytes }, ..sum }
    }
}
