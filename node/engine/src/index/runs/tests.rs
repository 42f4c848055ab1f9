//! Tests of the page encoding.

use super::block::{Block, POSTINGS_MAX, Unpacked};
use super::page::{MergeInput, Page, PageWriter, merge};
use super::run::Run;
use crate::base::seeded_rng::SeededRng;
use crate::index::postings::{Elements, push_positions};

fn page_of(postings: &[(u32, Vec<u32>)]) -> Elements {
    let (mut unpacked, mut writer) = (Unpacked::default(), PageWriter::new(Run(7)));
    for (number, positions) in postings.iter().rev() {
        let mut value = Vec::new();
        push_positions(&mut value, 0, positions);
        unpacked.set(*number, Some(&value));
    }
    writer.push(b"tte\0\0", &Block::of_one(1, &[9]));
    unpacked.pack(|block| writer.push(b"ttea\0\0", block));
    writer.finish()
}

fn postings_of(mut page: Page<'_>) -> cairn_store::Result<Vec<(u32, Vec<u32>)>> {
    let (mut all, [mut one, mut other]) = (Vec::new(), [[0; POSTINGS_MAX]; 2]);
    page.skip_to(b"ttea")?;
    while let Some(next) = page.take()? {
        let (block, mut before) = (next.read(&mut Vec::new())?, 0);
        for (&number, &count) in block.doc_ids(&mut one).iter().zip(block.frequencies(&mut other)) {
            let mut positions = Vec::new();
            block.positions(before, count, &mut positions);
            all.push((number, positions));
            before += count;
        }
    }
    Ok(all)
}

#[test]
fn page_encoding_is_stable() {
    let pages = page_of(&[(2, vec![1]), (5, vec![0, 3])]);
    let bytes = [5, 0, 2, 2, 9, 3, 3, 8, b'a', 0, 0, 5, 3, 2, 2, 2, 2, 0b1001_1100, 0b11_0001];
    assert_eq!(Vec::from_iter(pages.iter()), [(&b"r\0\0\0\x07tte\0\0\0\0\0\x01"[..], &bytes[..])]);
}

#[test]
fn all_widths_round_trip_and_corruption_does_not_panic() {
    for seed in 0..660 {
        let (mut draws, end) = (SeededRng::new(seed), 1 << (seed % 33));
        let mut ascending = |most| {
            let mut all: Vec<u32> =
                (0..draws.below(most)).map(|_| draws.below(end) as u32).collect();
            all.sort_unstable();
            all.dedup();
            all
        };
        let postings: Vec<_> = ascending(130).into_iter().map(|it| (it, ascending(5))).collect();
        let mut read = Vec::new();
        for (name, bytes) in page_of(&postings).iter() {
            read.extend(postings_of(Page { name, bytes }).unwrap());
            let mut bytes = bytes.to_vec();
            let at = draws.below(bytes.len().min(30) as u64) as usize;
            bytes[at] = draws.bits() as u8;
            let page = Page { name, bytes: &bytes };
            drop((postings_of(page), page.find(b"ttea\0\0", 9)));
            drop(
                MergeInput::new(vec![page; 2]).and_then(|it| merge(&mut [it], Run(8), usize::MAX)),
            );
        }
        assert_eq!(read, postings, "seed {seed}");
    }
}
