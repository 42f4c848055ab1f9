//! Tests the index against brute-force search.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{Db, Edit, Encoding, Meta, PoolOptions, Store, Type};

use super::point::{Rotation, dot, squared_distance};
use super::*;
use crate::base::seeded_rng::{SeededRng, mix};

/// Runs a test on an empty record.
fn with_record(test: impl FnOnce(&mut Edit<'_>) -> Result<()>) {
    let options = PoolOptions { capacity_bytes: 32 << 20, new_hash_key: [1, 2], new_uuid: [7; 16] };
    let (mut store, ..) =
        Store::open(Arc::new(Mem::new(Box::new(HeapMedia::new(32 << 20)))), &options).unwrap();
    let meta = Meta { ty: Type::Stream, encoding: Encoding::Stream, deadline_ms: None };
    let key = store.key(b"k");
    store.build(Db(0), &key, meta, test).unwrap();
}

fn random_vector(seed: u64, dimensions: usize) -> Vec<f32> {
    let mut draws = SeededRng::new(seed);
    (0..dimensions).map(|_| draws.below(2001) as f32 / 1000.0 - 1.0).collect()
}

fn index(metric: Metric) -> Partitions {
    Partitions { prefix: *b"v0", dimensions: 8, metric }
}

fn id(number: u32) -> VectorId {
    VectorId { number, part: 0 }
}

fn plain(_: &Tree<'_>, id: VectorId, out: &mut Vec<f32>) -> Result<()> {
    out.extend(random_vector(id.member(), 8));
    Ok(())
}

fn elements(edit: &Edit<'_>) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut all = Vec::new();
    edit.tree()?.named_from(b"", false, &mut |name, value| {
        all.push((name.to_vec(), value.to_vec()));
        Ok(true)
    })?;
    Ok(all)
}

/// Counts the true top-10 neighbours found over ten queries, with a filter that accepts every `nth`
/// number.
fn recall(index: Partitions, tree: &Tree<'_>, live: &[u32], nth: u32) -> Result<usize> {
    let mut hits = 0;
    for seed in 0..10 {
        let vector = &random_vector(!seed, 8);
        let distance = |other: Vec<f32>| {
            let product = |a: &[f32]| a.iter().zip(&other).map(|(a, b)| a * b).sum::<f32>();
            match index.metric {
                Metric::L2 => product(&other) - 2.0 * product(vector),
                Metric::InnerProduct => -product(vector),
                Metric::Cosine => -product(vector) / product(&other).sqrt(),
            }
        };
        let among = live.iter().filter(|number| *number % nth == 0);
        let mut all: Vec<_> =
            among.map(|&it| (distance(random_vector(it.into(), 8)), it)).collect();
        all.sort_by(|a, b| a.0.total_cmp(&b.0));
        let query = Query { vector, count: 10, effort: 10, blur: 0.0 };
        let found = index.candidates(tree, &query, &mut |number| Ok(number % nth == 0))?;
        let numbers = BTreeSet::from_iter(found.candidates.iter().map(|it| it.number));
        assert!(
            (10..100).contains(&numbers.len()) && (nth > 1 || found.scanned < 450),
            "{found:?}"
        );
        hits += all[..10].iter().filter(|(_, number)| numbers.contains(number)).count();
    }
    Ok(hits)
}

#[test]
#[ignore = "slow"]
fn an_index_grows_is_replaced_and_shrinks_to_nothing() {
    for (seed, metric) in [(0, Metric::L2), (1, Metric::InnerProduct), (2, Metric::Cosine)] {
        println!("seed {seed}");
        let (index, mut draws, mut live, mut numbers) =
            (index(metric), SeededRng::new(seed), Vec::new(), 0..);
        with_record(|edit| {
            for len in [1200, 100, 1200, 30, 1, 0] {
                for number in numbers.by_ref().take(usize::saturating_sub(len, live.len())) {
                    index.insert(edit, id(number), &plain)?;
                    live.push(number);
                }
                while live.len() > len {
                    let gone = id(live.swap_remove(draws.below(live.len() as u64) as usize));
                    assert!(
                        index.remove(edit, gone, &plain)? && !index.remove(edit, gone, &plain)?
                    );
                }
                let tree = edit.tree()?;
                assert_eq!(index.check(&tree, &plain)?, len as u64);
                for nth in [1, 20].into_iter().filter(|_| len > 1000) {
                    assert_eq!(index.state(&tree)?.0.top, 2);
                    let recall = recall(index, &tree, &live, nth)?;
                    assert!(recall >= 93, "{recall} of 100 among one in {nth}");
                }
            }
            assert_eq!(elements(edit)?, []);
            Ok(())
        });
    }
}

/// If these digests change, log entries apply differently, which requires a new engine version.
#[test]
#[ignore = "slow"]
fn duplicate_huge_and_nan_vectors_are_deterministic() {
    let odd = |_: &Tree<'_>, id: VectorId, out: &mut Vec<f32>| {
        let sizes = [1.0, 1.0, 1.0, 0.0, 1e-42, 1e-20, 3e38, f32::INFINITY, f32::NAN, -f32::NAN];
        let seed = id.member().saturating_sub(270);
        out.extend(
            random_vector(seed, 70)
                .iter()
                .map(|number| number * sizes[seed as usize % sizes.len()]),
        );
        Ok(())
    };
    let digests = [Metric::L2, Metric::InnerProduct, Metric::Cosine].map(|metric| {
        let (index, mut digest) = (Partitions { dimensions: 70, ..index(metric) }, 0);
        with_record(|edit| {
            (0..700).try_for_each(|number| index.insert(edit, id(number), &odd))?;
            assert_eq!(index.check(&edit.tree()?, &odd)?, 700);
            let query = Query {
                vector: &random_vector(0, 70),
                count: u64::MAX,
                effort: u64::MAX,
                blur: 0.0,
            };
            assert_eq!(
                index.candidates(&edit.tree()?, &query, &mut |_| Ok(true))?.candidates.len(),
                700
            );
            let bytes =
                elements(edit)?.into_iter().flat_map(|(name, value)| [name, value].concat());
            digest = bytes.fold(0, |digest, byte| mix(digest + u64::from(byte)) >> 32);
            Ok(())
        });
        digest
    });
    assert_eq!(digests, [3_968_077_213, 20_252_559, 1_147_981_626]);
}

#[test]
fn the_rotation_keeps_distances_and_spreads_a_single_dimension() {
    for dimensions in [16, 384, 960, 3072, 32_768] {
        let mut rotation = Rotation::new(Partitions { dimensions, ..index(Metric::L2) });
        let (one, other) = (random_vector(1, dimensions), random_vector(2, dimensions));
        let before = squared_distance(&one, &other);
        let after = squared_distance(&rotation.point(one), &rotation.point(other));
        assert!((after / before - 1.0).abs() < if dimensions > 3072 { 0.08 } else { 1e-5 });
        let point = rotation.point(vec![1.0]);
        let signs: Vec<f32> = point.iter().map(|number| number.signum()).collect();
        assert!(dot(&point, &signs) / (point.len() as f32).sqrt() > 0.7, "{dimensions}");
    }
}

#[test]
#[ignore = "slow"]
fn corrupt_elements_do_not_panic() {
    let index = index(Metric::L2);
    with_record(|edit| {
        (0..90).try_for_each(|number| index.insert(edit, id(number), &plain))?;
        let (sound, mut noticed) = (elements(edit)?, 0);
        for seed in 0..80 {
            println!("seed {seed}");
            let mut draws = SeededRng::new(seed);
            let (name, mut value) = sound[seed as usize % sound.len()].clone();
            let at = draws.below(value.len() as u64) as usize;
            match draws.below(3) {
                0 => value.truncate(at),
                1 => value[at..].fill(0xff),
                _ => value[at / 8] ^= 1 << draws.below(8),
            }
            edit.put_named(&name, &value)?;
            noticed += u32::from(index.check(&edit.tree()?, &plain).is_err());
            let query = Query { vector: &random_vector(seed, 8), count: 5, effort: 100, blur: 0.0 };
            let _ = index.candidates(&edit.tree()?, &query, &mut |_| Ok(true));
            let _ = (90..120).try_for_each(|number| index.insert(edit, id(number), &plain));
            let _ =
                (0..120).try_for_each(|number| index.remove(edit, id(number), &plain).map(drop));
            edit.remove_named_between(b"v", b"w")?;
            sound.iter().try_for_each(|(name, value)| edit.put_named(name, value).map(drop))?;
        }
        // Corruption in unused lanes is harmless and goes undetected.
        assert!(noticed > 60, "{noticed}");
        Ok(())
    });
}
