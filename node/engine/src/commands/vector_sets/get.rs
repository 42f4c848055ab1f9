//! Vector set reads other than similarity search.

use std::collections::BTreeMap;
use std::ops::Bound;

use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};

use super::{element_at, set_at, wrong_arity};
use crate::base::failure::{Failure, Outcome};
use crate::base::seeded_rng::SeededRng;
use crate::commands::scan_options::check_sample_count;
use crate::keyspace::ReadContext;
use crate::values::module::quantized::{Quantization, parts};

/// Maximum size of a VRANDMEMBER reply, which can repeat a long name many times.
const SAMPLE_REPLY_BYTES_MAX: usize = 512 << 20;

/// VCARD key
pub(crate) fn vcard(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    w.int(set_at(cx, &argv[1])?.map_or(0, |set| set.len() as i64));
    Ok(())
}

/// VDIM key
pub(crate) fn vdim(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let set = set_at(cx, &argv[1])?.ok_or(Failure::reply("ERR key does not exist"))?;
    w.int(set.format.dimensions as i64);
    Ok(())
}

/// VINFO key
pub(crate) fn vinfo(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(set) = set_at(cx, &argv[1])? else {
        w.null_array();
        return Ok(());
    };
    let figures = [
        ("hnsw-m", set.format.links.into()),
        ("vector-dim", set.format.dimensions as u64),
        ("projection-input-dim", set.format.input_dimensions as u64),
        ("size", set.len()),
        ("max-level", 0),
        ("attributes-count", set.attribute_count()?),
        ("vset-uid", 0),
        ("hnsw-max-node-uid", set.len()),
    ];
    w.map(1 + figures.len());
    w.simple("quant-type");
    w.simple(set.format.quantization.name());
    for (name, figure) in figures {
        w.simple(name);
        w.int(figure as i64);
    }
    Ok(())
}

/// VISMEMBER key element
pub(crate) fn vismember(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    w.bool(element_at(cx, &argv[1], &argv[2])?.is_some());
    Ok(())
}

/// VGETATTR key element
pub(crate) fn vgetattr(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let found = element_at(cx, &argv[1], &argv[2])?;
    match found.map_or(Ok(None), |(_, element)| element.attributes())? {
        Some(attributes) => w.bulk(&attributes),
        None => w.null(),
    }
    Ok(())
}

/// VEMB key element [RAW]
pub(crate) fn vemb(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if !argv.iter().skip(3).all(|word| word.eq_ignore_ascii_case(b"RAW")) {
        return Err(Failure::reply("ERR invalid option"));
    }
    let Some((set, element)) = element_at(cx, &argv[1], &argv[2])? else {
        w.null();
        return Ok(());
    };
    let (format, vector) = (set.format, element.vector()?);
    if argv.len() == 3 {
        cx.check_element_budget(format.dimensions as u64 / 2)?;
        w.array(format.dimensions);
        format.decode(&vector).into_iter().for_each(|number| w.double(number.into()));
        return Ok(());
    }
    let ((length, range, codes), has_range) =
        (parts(&vector), format.quantization == Quantization::Byte);
    w.array(3 + usize::from(has_range));
    w.simple(format.quantization.name());
    w.bulk(codes);
    w.double(length.into());
    has_range.then(|| w.double(range.into()));
    Ok(())
}

/// VRANDMEMBER key [count]
pub(crate) fn vrandmember(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let count = match argv.len() {
        2 => None,
        3 => Some(parse_i64(&argv[2]).ok_or(Failure::reply("ERR COUNT value is not an integer"))?),
        _ => return Err(wrong_arity("vrandmember")),
    };
    let Some(set) = set_at(cx, &argv[1])? else {
        if count.is_some() {
            w.array(0)
        } else {
            w.null()
        }
        return Ok(());
    };
    let (repeats, wanted) = count.map_or((false, 1), |count| (count < 0, count.unsigned_abs()));
    let drawn =
        if repeats { check_sample_count(wanted).map(|()| wanted)? } else { wanted.min(set.len()) };
    cx.check_element_budget(drawn)?;
    count.is_some().then(|| w.array(drawn as usize));
    // Sparse Fisher-Yates shuffle: only the swapped positions are stored.
    let (mut rng, mut swapped, start) = (SeededRng::new(cx.seed), BTreeMap::new(), w.position());
    for at in 0..drawn {
        let left = set.len() - if repeats { 0 } else { at };
        let mut number = rng.below(left);
        if !repeats {
            let last = swapped.get(&(left - 1)).copied().unwrap_or(left - 1);
            number = swapped.insert(number, last).unwrap_or(number);
        }
        w.bulk(&set.at(number as u32)?.name()?);
        if w.position() - start > SAMPLE_REPLY_BYTES_MAX {
            return Err(Failure::reply(
                "ERR the reply would exceed 512 MiB: ask for fewer elements",
            ));
        }
    }
    Ok(())
}

/// VRANGE key start end [count]
pub(crate) fn vrange(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let count = match argv.len() {
        4 => -1,
        5 => parse_i64(&argv[4]).ok_or(Failure::reply("ERR invalid COUNT value"))?,
        _ => return Err(wrong_arity("vrange")),
    };
    let start = bound(&argv[2]).ok_or(Failure::reply("ERR invalid start range format"))?;
    let end = bound(&argv[3]).ok_or(Failure::reply("ERR invalid end range format"))?;
    if &argv[2] == b"+" || &argv[3] == b"-" {
        return Err(Failure::reply(
            "ERR '-' can only be used as first argument, '+' only as second",
        ));
    }
    let mut names = Vec::new();
    if let Some(set) = set_at(cx, &argv[1])? {
        set.names_from(&argv[2][1..], &mut |name, _| {
            let is_within = match end {
                Bound::Included(end) => name <= end,
                Bound::Excluded(end) => name < end,
                Bound::Unbounded => true,
            };
            let proceed = names.len() as i64 != count && is_within;
            names.extend((proceed && start != Bound::Excluded(name)).then_some(name));
            Ok(proceed && cx.check_element_budget(names.len() as u64).is_ok())
        })?;
    }
    cx.check_element_budget(names.len() as u64)?;
    w.array(names.len());
    names.iter().for_each(|name| w.bulk(name));
    Ok(())
}

fn bound(text: &[u8]) -> Option<Bound<&[u8]>> {
    match text {
        b"-" | b"+" => Some(Bound::Unbounded),
        [b'[', _, ..] => Some(Bound::Included(&text[1..])),
        [b'(', _, ..] => Some(Bound::Excluded(&text[1..])),
        _ => None,
    }
}
