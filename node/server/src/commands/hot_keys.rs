//! HOTKEYS and its subcommands.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::slot::{SLOTS, SlotId};

use super::Context;
use crate::stats::hot_keys::{HotKeysOptions, Session};

/// Default and maximum number of keys reported.
const COUNT: usize = 10;
const COUNT_MAX: i64 = 64;
/// Maximum DURATION.
const SECONDS_MAX: i64 = 1_000_000;

/// HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot ...]
pub(super) fn start(cx: &Context<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    const RUNS: WireError = WireError::Static("ERR hotkey tracking session already in progress");
    // Redis checks this before parsing the arguments.
    if cx.shared.hot_keys.session().as_ref().is_some_and(Session::is_active) {
        return Err(RUNS);
    }
    let options = parse_start_args(argv, cx.session.is_direct)?;
    match cx.shared.hot_keys.start(options) {
        true => w.ok(),
        false => return Err(RUNS),
    }
    Ok(())
}

/// Parses HOTKEYS START. `has_slots` is true in cluster mode.
fn parse_start_args(argv: Argv<'_>, has_slots: bool) -> Result<HotKeysOptions, WireError> {
    let refuse = |text| Err(WireError::Static(text));
    let is =
        |at: usize, word: &[u8]| argv.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
    let number = |at: usize| argv.get(at).and_then(parse_i64);
    if !is(2, b"METRICS") || argv.len() < 4 {
        return refuse("ERR METRICS parameter is required");
    }
    let Some(metrics @ 1..=2) = number(3) else {
        return refuse("ERR METRICS count must be > 0 and <= 2");
    };
    let mut at = 4 + metrics as usize;
    if argv.len() < at {
        return refuse("ERR METRICS count does not match number of metric types provided");
    }
    let named = |word: &[u8]| (4..at).filter(|metric| is(*metric, word)).count();
    let (by_time, by_bytes) = (named(b"CPU"), named(b"NET"));
    match (by_time, by_bytes) {
        (0, 0) => return refuse("ERR METRICS no valid metrics passed. Supported: CPU|NET"),
        (2, _) => return refuse("ERR METRICS CPU defined more than once!"),
        (_, 2) => return refuse("ERR METRICS NET defined more than once!"),
        _ => {}
    }
    let (by_time, by_bytes) = (by_time > 0, by_bytes > 0);
    let mut options =
        HotKeysOptions { by_time, by_bytes, count: COUNT, sample: 1, ..HotKeysOptions::default() };
    while at < argv.len() {
        if at + 1 == argv.len() {
            return Err(WireError::Syntax);
        }
        let value = number(at + 1);
        if is(at, b"COUNT") {
            let Some(count @ 1..=COUNT_MAX) = value else {
                return refuse("ERR COUNT must be between 1 and 64");
            };
            options.count = count as usize;
        } else if is(at, b"DURATION") {
            let Some(seconds @ 1..=SECONDS_MAX) = value else {
                return refuse("ERR DURATION must be between 1 and 1000000");
            };
            options.longest = Some(Duration::from_secs(seconds as u64));
        } else if is(at, b"SAMPLE") {
            let Some(ratio @ 1..) = value else {
                return refuse("ERR SAMPLE ratio must be positive");
            };
            options.sample = ratio as u64;
        } else if is(at, b"SLOTS") {
            if !has_slots {
                return refuse("ERR SLOTS parameter cannot be used in non-cluster mode");
            }
            let count = value.filter(|count| (1..=i64::from(SLOTS)).contains(count));
            let Some(count) = count else {
                return refuse("ERR SLOTS count must be between 1 and 16384");
            };
            let end = at + 2 + count as usize;
            if argv.len() < end {
                return refuse("ERR not enough slot numbers provided");
            }
            for slot in at + 2..end {
                let slot = number(slot).and_then(|slot| u16::try_from(slot).ok());
                let Some(slot) = slot.and_then(SlotId::new) else {
                    return refuse("ERR Invalid or out of range slot");
                };
                if !options.slots.insert(slot) {
                    return refuse("ERR duplicate slot number");
                }
            }
            at = end;
            continue;
        } else {
            return Err(WireError::Syntax);
        }
        at += 2;
    }
    Ok(options)
}

/// HOTKEYS RESET
pub(super) fn reset(cx: &Context<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    match cx.shared.hot_keys.reset() {
        true => w.ok(),
        false => {
            return Err(WireError::Static(
                "ERR hotkey tracking session in progress, stop tracking first",
            ));
        }
    }
    Ok(())
}

/// HOTKEYS GET
pub(super) fn get(cx: &Context<'_>, w: &mut Writer<'_>) {
    let session = cx.shared.hot_keys.session();
    let Some(session) = session.as_ref() else { return w.null() };
    let HotKeysOptions { by_time, by_bytes, sample, slots, .. } = &session.options;
    let number = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let (is_part, is_sampled) = (!slots.is_empty(), !slots.is_empty() && *sample > 1);
    let [user_ms, kernel_ms] = session.cpu_ms();
    let fields = [
        (is_sampled, "sampled-commands-selected-slots-us", session.sampled.nanos / 1000),
        (is_part, "all-commands-selected-slots-us", session.selected.nanos / 1000),
        (true, "all-commands-all-slots-us", session.all.nanos / 1000),
        (is_sampled, "net-bytes-sampled-commands-selected-slots", session.sampled.bytes),
        (is_part, "net-bytes-all-commands-selected-slots", session.selected.bytes),
        (true, "net-bytes-all-commands-all-slots", session.all.bytes),
        (true, "collection-start-time-unix-ms", session.started_ms),
        (true, "collection-duration-ms", clock::millis(session.duration())),
        (*by_time, "total-cpu-time-user-ms", user_ms),
        (*by_time, "total-cpu-time-sys-ms", kernel_ms),
        (*by_bytes, "total-net-bytes", session.key_bytes),
    ];
    let included = fields.iter().filter(|(is_included, ..)| *is_included);
    w.array(1);
    w.map(3 + included.clone().count() + usize::from(*by_time) + usize::from(*by_bytes));
    w.bulk(b"tracking-active");
    w.int(session.is_active().into());
    w.bulk(b"sample-ratio");
    w.int(number(*sample));
    w.bulk(b"selected-slots");
    let ranges = ranges(slots);
    w.array(ranges.len());
    for (first, last) in ranges {
        let ends = if first == last { &[first][..] } else { &[first, last] };
        w.array(ends.len());
        ends.iter().for_each(|slot| w.int((*slot).into()));
    }
    for (_, name, value) in included {
        w.bulk(name.as_bytes());
        w.int(number(*value));
    }
    let mut write_keys = |name: &str, keys: Vec<(&[u8], u64)>| {
        w.bulk(name.as_bytes());
        w.array(keys.len() * 2);
        for (key, weight) in keys {
            w.bulk(key);
            w.int(number(weight));
        }
    };
    if *by_time {
        let us = session.top_by_time().into_iter().map(|(key, nanos)| (key, nanos / 1000));
        write_keys("by-cpu-time-us", us.filter(|(_, us)| *us > 0).collect());
    }
    if *by_bytes {
        write_keys("by-net-bytes", session.top_by_bytes());
    }
}

/// Merges slots into inclusive ranges. An empty set means all slots.
fn ranges(slots: &BTreeSet<SlotId>) -> Vec<(u16, u16)> {
    if slots.is_empty() {
        return vec![(0, SLOTS - 1)];
    }
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for slot in slots.iter().map(|slot| slot.get()) {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, has_slots: bool) -> Result<HotKeysOptions, String> {
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        parse_start_args(Argv::from(&words[..]), has_slots)
            .map_err(|error| error.text().into_owned())
    }

    #[test]
    fn arguments_parse_as_in_redis() {
        let all = "HOTKEYS START METRICS 2 NET CPU COUNT 3 DURATION 5 SAMPLE 7 SLOTS 3 9 1 2";
        let slots: BTreeSet<SlotId> = [1, 2, 9].into_iter().filter_map(SlotId::new).collect();
        assert_eq!(ranges(&slots), [(1, 2), (9, 9)]);
        let longest = Some(Duration::from_secs(5));
        let wanted =
            HotKeysOptions { by_time: true, by_bytes: true, count: 3, longest, sample: 7, slots };
        assert_eq!(read(all, true), Ok(wanted));
        assert!(read(all, false).is_err_and(|error| error.contains("non-cluster mode")));
        // An unknown metric is ignored if a known one is also given.
        let options = read("HOTKEYS START METRICS 2 CPU X", false).expect("it is asked for");
        assert_eq!((options.by_time, options.by_bytes, options.count), (true, false, COUNT));
        assert_eq!(ranges(&options.slots), [(0, 16383)]);
        for (words, error) in [
            ("", "METRICS parameter is required"),
            (" METRICS", "METRICS parameter is required"),
            (" COUNT 10 METRICS 1 CPU", "METRICS parameter is required"),
            (" METRICS 0", "METRICS count must be > 0 and <= 2"),
            (" METRICS 1", "METRICS count does not match number of metric types provided"),
            (" METRICS 1 X", "METRICS no valid metrics passed. Supported: CPU|NET"),
            (" METRICS 2 CPU CPU", "METRICS CPU defined more than once!"),
            (" METRICS 1 CPU NET", "syntax error"),
            (" METRICS 1 CPU COUNT", "syntax error"),
            (" METRICS 1 CPU COUNT 65", "COUNT must be between 1 and 64"),
            (" METRICS 1 CPU DURATION 0", "DURATION must be between 1 and 1000000"),
            (" METRICS 1 CPU SAMPLE 0", "SAMPLE ratio must be positive"),
            (" METRICS 1 CPU SLOTS 2 1", "not enough slot numbers provided"),
            (" METRICS 1 CPU SLOTS 2 1 1", "duplicate slot number"),
            (" METRICS 1 CPU SLOTS 1 16384", "Invalid or out of range slot"),
        ] {
            assert_eq!(read(&format!("HOTKEYS START{words}"), true), Err(format!("ERR {error}")));
        }
    }
}
