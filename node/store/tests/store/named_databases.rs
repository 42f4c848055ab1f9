//! The index of a tenant's databases, against a scan of its family.

use crate::common::{Rng, assert_consistent, checkpoint, seeds};
use cairn_protocol::database::{SERIALS, TENANT_MARK, allocated};
use cairn_protocol::ids::{LogIndex, Term};
use cairn_protocol::slot::SlotId;
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{Db, DbInfo, Encoding, Meta, PoolOptions, Role, Store, Type, View};
use std::sync::Arc;

/// Members of each tenant that the test uses. The odd ones from 16 on are named.
const MEMBERS: u64 = 32;

fn tenant(number: u32) -> Db {
    Db(allocated(SlotId::default(), (SERIALS.start + number) | TENANT_MARK))
}

fn name_of(db: Db) -> Vec<u8> {
    format!("name{}", db.member()).into_bytes()
}

fn create(store: &mut Store, db: Db, owner: Db) {
    let info = match db.member() % 2 {
        1 => DbInfo { name: name_of(db), next_member: db.member(), ..DbInfo::default() },
        _ => DbInfo { role: Role::Branch, next_member: owner.member(), ..DbInfo::default() },
    };
    store.put_db_info(db, &info).unwrap();
}

fn assert_agrees_with_scan(view: &View<'_>, tenant: Db) {
    let family = view.family(tenant).unwrap();
    let those = |wanted: &dyn Fn(Db) -> bool| -> Vec<_> {
        family.iter().filter(|(db, _)| wanted(*db)).cloned().collect()
    };
    let is_named = |db| view.is_named(db).unwrap();
    let is_listed = |db| is_named(db) && view.is_indexed(db).unwrap();
    assert_eq!(view.members_without_indexed_names(tenant).unwrap(), those(&|db| !is_listed(db)));
    for db in (0..MEMBERS).map(|member| tenant.relative(member)) {
        let owner = view.owner(db).unwrap();
        assert_eq!(
            view.with_same_owner(db).unwrap(),
            those(&|it| view.owner(it).unwrap() == owner)
        );
        assert_eq!(view.named_database(db, &name_of(db)).unwrap(), is_named(db).then_some(db));
    }
    for only_expiring in [false, true] {
        let count = |db| if only_expiring { view.expires(db) } else { view.len(db) };
        let wanted = those(&|db| is_listed(db) && count(db) > 0);
        let mut sample = view.sample_named(tenant, only_expiring, (1, MEMBERS), 7).unwrap();
        sample.sort_unstable();
        assert_eq!(sample, Vec::from_iter(wanted.iter().map(|(db, _)| (*db, 1))));
        assert_eq!(view.has_named_keys(tenant, only_expiring).unwrap(), !wanted.is_empty());
    }
}

#[test]
fn the_index_follows_all_changes() {
    for seed in seeds(20) {
        let mem = Arc::new(Mem::new(Box::new(HeapMedia::new(32 << 20))));
        let options =
            PoolOptions { capacity_bytes: 16 << 20, new_hash_key: [seed, 1], new_uuid: [1; 16] };
        let (mut store, mut checkpointer, _) = Store::open(mem.clone(), &options).unwrap();
        let mut rng = Rng(seed);
        store.enable_engine_v5();
        for round in 1..=10 {
            for _ in 0..100 {
                let tenant = tenant(rng.below(2) as u32);
                let [db, other] = [(); 2].map(|()| tenant.relative(13 + rng.below(MEMBERS - 13)));
                let exists = |db| store.view().role(db).unwrap().is_some();
                let name = [rng.below(6) as u8];
                let key = store.key(&name);
                match rng.below(10) {
                    _ if db.member() >= Db::CLASSIC && !exists(db) => {
                        let owner = store.view().owner(other).unwrap();
                        create(&mut store, db, owner);
                    }
                    0 => store.delete_db(db).unwrap(),
                    1 => store.drop_db(db).unwrap(),
                    2 if exists(other) => store.fork_db(other, db).unwrap(),
                    3 => _ = store.remove(db, &key).unwrap(),
                    choice => {
                        let deadline_ms = (choice % 2 == 0).then_some(1 << 40);
                        let meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms };
                        store.put(db, &key, meta, b"value").unwrap();
                    }
                }
            }
            (0..2).for_each(|number| assert_agrees_with_scan(&store.view(), tenant(number)));
            let is_indexed = |number| store.view().is_indexed(tenant(number)).unwrap();
            match round {
                2 => {
                    assert!(!is_indexed(0) && !is_indexed(1), "older builds open this pool");
                    store.enable_engine_v6();
                }
                7 => {
                    assert!(is_indexed(0) || is_indexed(1));
                    store.delete_all_dbs().unwrap();
                }
                _ => {}
            }
            while store.reclaim(1000).unwrap() {}
            store.set_applied(Term(1), LogIndex(round), 0);
            checkpoint(&mut store, &mut checkpointer);
            assert_consistent(&mem);
        }
    }
}
