//! Vector search matches a brute-force comparison.

mod approximate;

use std::collections::BTreeMap;

use cairn_protocol::seeds::seeds;

use super::{check, index_all, run};
use crate::base::seeded_rng::SeededRng;
use crate::commands::test::TestEngine;
use crate::index::vector::{ElementType, Metric, VectorSpace};

/// A model of each key's tag and vector, with the engine that indexes them.
struct Model {
    bench: TestEngine,
    space: VectorSpace,
    is_json: bool,
    keys: BTreeMap<String, (u64, Vec<f64>)>,
}

impl Model {
    fn blob(&self, numbers: &[f64]) -> Vec<u8> {
        let mut blob = Vec::new();
        assert!(numbers.iter().all(|number| self.space.element.push(*number, &mut blob)));
        blob
    }

    /// Generates vectors in a few tight clusters, so that their quantized codes collide.
    fn any(&self, draws: &mut SeededRng) -> Vec<f64> {
        let cluster = draws.below(3);
        let fine = if matches!(self.space.element, ElementType::Int8 | ElementType::UInt8) {
            1.0
        } else {
            0.01
        };
        let number = |at: u64| {
            (1 + (at + 1) * (cluster + 1) * 17 % 100) as f64 + draws.below(20) as f64 * fine
        };
        let numbers: Vec<f64> = (0..self.space.dimensions as u64).map(number).collect();
        self.space.numbers(&self.blob(&numbers)).expect("a vector")
    }

    fn change(&mut self, draws: &mut SeededRng) {
        let (key, tag, numbers) =
            (format!("k{}", draws.below(400)), draws.below(150), self.any(draws));
        let tag = if tag < 100 { tag % 2 } else { tag };
        if draws.below(5) == 0 {
            run(
                &mut self.bench,
                &[format!("DEL~{key}"), format!("PEXPIRE~{key}~1")][tag as usize % 2],
            );
            self.bench.advance_ms(1);
            self.keys.remove(&key);
            return;
        }
        let (blob, text) = (self.blob(&numbers), tag.to_string());
        match self.is_json {
            true => drop(run(
                &mut self.bench,
                &format!("JSON.SET~{key}~$~{{\"t\":\"{tag}\",\"v\":{numbers:?}}}"),
            )),
            false => {
                drop(self.bench.run(&[b"HSET", key.as_bytes(), b"t", text.as_bytes(), b"v", &blob]))
            }
        }
        self.keys.insert(key, (tag, numbers));
    }

    fn ask(&mut self, draws: &mut SeededRng) {
        let (probe, tag) = (
            self.any(draws),
            [None, Some(0), Some(100 + draws.below(50))][draws.below(3) as usize],
        );
        let among = self.keys.iter().filter(|(_, (own, _))| tag.is_none_or(|tag| tag == *own));
        let all: BTreeMap<&String, f64> =
            among.map(|(key, (_, numbers))| (key, self.space.distance(&probe, numbers))).collect();
        let mut wanted: Vec<f64> = all.values().copied().collect();
        wanted.sort_by(f64::total_cmp);
        let (k, filter) = (1 + draws.below(30) as usize, tag.map(|tag| format!("@t:{{{tag}}}")));
        let query = match wanted.get(k).copied().filter(|radius| *radius >= 0.0 && k % 2 == 0) {
            Some(radius) => {
                wanted.retain(|distance| *distance <= radius);
                format!(
                    "@v:[VECTOR_RANGE {radius} $v]=>{{$YIELD_DISTANCE_AS: d}} {}",
                    filter.unwrap_or_default()
                )
            }
            None => {
                wanted.truncate(k);
                format!("{}=>[KNN {k} @v $v AS d]", filter.as_deref().unwrap_or("*"))
            }
        };
        let (command, blob) = (
            format!("FT.SEARCH~i~{query}~SORTBY~d~NOCONTENT~LIMIT~0~999~DIALECT~2~PARAMS~2~v"),
            self.blob(&probe),
        );
        let reply = self.bench.run(&[&super::words(&command)[..], &[&blob[..]]].concat());
        let reply = String::from_utf8_lossy(&reply);
        let keys = reply.lines().filter(|line| line.starts_with('k'));
        let found: Vec<f64> = keys.map(|key| all[&key.to_owned()]).collect();
        assert_eq!(found, wanted, "{query}: {reply}");
    }
}

#[test]
fn knn_matches_brute_force() {
    for seed in seeds(36) {
        println!("seed {seed}");
        let draws = &mut SeededRng::new(seed);
        let (element, metric) =
            (ElementType::ALL[seed as usize % 6], Metric::ALL[seed as usize / 6 % 3]);
        let dimensions = [1, 3, 24, 100, 1100][draws.below(5) as usize];
        let (space, is_json) = (VectorSpace { dimensions, element, metric }, seed / 18 % 2 == 1);
        let mut model = Model { bench: TestEngine::new(), space, is_json, keys: BTreeMap::new() };
        (0..100).for_each(|_| model.change(draws));
        let (on, path) = if is_json { ("JSON", "$.") } else { ("HASH", "") };
        let create = format!(
            "FT.CREATE~i~ON~{on}~SCHEMA~{path}t~AS~t~TAG~{path}v~AS~v~VECTOR~HNSW~6~TYPE~{}~DIM~{dimensions}~DISTANCE_METRIC~{}",
            element.name(),
            metric.name()
        );
        check(&mut model.bench, &[(&create, "+OK")]);
        index_all(&mut model.bench);
        for _ in 0..25 {
            (0..20).for_each(|_| model.change(draws));
            model.ask(draws);
        }
    }
}

fn with_points() -> TestEngine {
    let mut bench = TestEngine::new();
    check(
        &mut bench,
        &[
            (
                "FT.CREATE~i~SCHEMA~w~TEXT~v~VECTOR~FLAT~6~TYPE~UINT8~DIM~1~DISTANCE_METRIC~L2",
                "+OK",
            ),
            ("HSET~a~w~red red~v~1", ":2"),
            ("HSET~b~w~red blue~v~2", ":2"),
            ("HSET~c~w~green~v~4", ":2"),
        ],
    );
    bench
}

#[test]
fn distances_are_yielded_and_wrong_vectors_are_named() {
    let mut bench = with_points();
    check(
        &mut bench,
        &[
            (
                "FT.SEARCH~i~*=>[KNN 1 @v $v]~PARAMS~2~v~7~DIALECT~2",
                "*3|:1|$1|c|*6|$9|__v_score|$1|9|$1|w|$5|green|$1|v|$1|4",
            ),
            ("FT.SEARCH~i~*=>[KNN 0 @v $v]~PARAMS~2~v~7~DIALECT~2", "*1|:0"),
            ("HSET~c~v~44", ":0"),
            (
                "FT.SEARCH~i~*=>[KNN 1 @v $v AS d]~PARAMS~2~v~7~DIALECT~2~RETURN~1~d",
                "*3|:1|$1|b|*2|$1|d|$2|25",
            ),
        ],
    );
    assert!(
        run(&mut bench, "FT.INFO~i")
            .contains("field 'v' is a VECTOR of 1 UINT8, and has 2 bytes instead of 1")
    );
    let reply = run(&mut bench, "FT.SEARCH~i~*=>[KNN 1 @v $v]~PARAMS~2~v~77~DIALECT~2");
    assert!(reply.contains("blob size (2) does not match index's expected size (1)"), "{reply}");
}

#[test]
fn text_and_vector_are_fused_by_their_ranks() {
    let hybrid = "FT.HYBRID~i~SEARCH~red~VSIM~@v~$v~KNN~2~K~2~COMBINE~RRF~2~CONSTANT~1~LIMIT~0~2~PARAMS~2~v~7";
    // Ranking second in both lists scores 1/3 + 1/3. Ranking first in only one scores 1/2.
    let wanted = "*8|+total_results|:3|+results|*2|*4|$7|__score|$14|0.666666666667|$5|__key|$1|b\
                  |*4|$7|__score|$3|0.5|$5|__key|$1|a|+warnings|*0|+execution_time|$1|0";
    check(&mut with_points(), &[(hybrid, wanted)]);
}

#[test]
fn another_field_changes_without_a_write_to_text_or_vector() {
    let mut bench = TestEngine::new();
    run(
        &mut bench,
        "FT.CREATE~i~SCHEMA~n~NUMERIC~w~TEXT~v~VECTOR~FLAT~6~TYPE~UINT8~DIM~4000~DISTANCE_METRIC~L2",
    );
    let text: Vec<String> = (0..3000).map(|n| format!("word{n}")).collect();
    run(&mut bench, &format!("HSET~a~n~1~w~{}~v~{}", text.join(" "), "x".repeat(4000)));
    // A snapshot retains the old copy of every rewritten block.
    run(&mut bench, "CAIRN.SNAPSHOT~CREATE~before");
    let taken = |bench: &TestEngine| {
        let usage = bench.engine.store().usage();
        usage.live_bytes + usage.dead_bytes + usage.kept_bytes
    };
    let before = taken(&bench);
    run(&mut bench, "HSET~a~n~2");
    let copied = taken(&bench) - before;
    assert!((1..16_000).contains(&copied), "{copied}");
}
