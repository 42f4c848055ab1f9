//! XDEL and XTRIM.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::View;

use super::delete_policy::RefPolicy;
use super::{int, parse_ids};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, WriteContext};
use crate::values::encoding_limits;
use crate::values::hashes_and_sets::EditError;
use crate::values::stream::group_references::{AckChecker, remove_from_pels};
use crate::values::stream::id::{IdArg, StreamId};
use crate::values::stream::{Stream, StreamEdit, StreamMeta};

/// Default limits of an approximate trim, in nodes and in entries.
const TRIMMED_NODES_MAX: u64 = 100;
const TRIMMED_MAX: u64 = 1_000_000;

/// The entries that a trim keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrimStrategy {
    /// MAXLEN: this many of the newest.
    Len(u64),
    /// MINID: those with at least this ID.
    From(StreamId),
}

/// How a stream is trimmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trim {
    strategy: TrimStrategy,
    /// For `~`, which removes only whole nodes: the maximum number of entries to remove, or 0 for
    /// no limit.
    approximate: Option<u64>,
    /// Entries per node.
    node: u64,
    /// How references in consumer groups are treated.
    references: RefPolicy,
}

/// The options of XADD and XTRIM.
#[derive(Debug)]
pub(super) struct Options {
    pub(super) trim: Option<Trim>,
    /// NOMKSTREAM.
    pub(super) no_mkstream: bool,
    /// Index of XADD's producer argument, and whether an idempotency ID follows it.
    pub(super) producer: Option<(usize, bool)>,
    /// XADD's ID argument, or `None` for `*`.
    pub(super) id: Option<IdArg>,
    /// Index of the first argument after the options: XADD's ID.
    pub(super) end: usize,
}

impl Options {
    /// Parses the options. Reports errors in the same order as Redis.
    pub(super) fn parse(view: &View<'_>, argv: Argv<'_>, is_xadd: bool) -> Outcome<Options> {
        let mut options =
            Options { trim: None, no_mkstream: false, producer: None, id: None, end: 2 };
        let (mut limit, mut references) = (None, None);
        while let Some(word) = argv.get(options.end) {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let more = argv.len() - 1 - options.end;
            let requested = RefPolicy::named(word).filter(|_| references.is_none());
            if is_xadd && word == b"*" {
                break;
            } else if requested.is_some() {
                references = requested;
            } else if (is(b"MAXLEN") || is(b"MINID")) && more > 0 {
                options.read_trim(encoding_limits::stream_node(view), argv, is(b"MAXLEN"))?;
            } else if is(b"LIMIT") && more > 0 {
                let count = u64::try_from(int(&argv[options.end + 1])?);
                limit = Some(
                    count.map_err(|_| Failure::reply("ERR The LIMIT argument must be >= 0."))?,
                );
                options.end += 1;
            } else if is_xadd && is(b"NOMKSTREAM") {
                options.no_mkstream = true;
            } else if is_xadd && is(b"IDMPAUTO") && more > 0 {
                options.read_producer(argv, false)?;
            } else if is_xadd && is(b"IDMP") && more > 1 {
                options.read_producer(argv, true)?;
            } else if is_xadd {
                options.id = Some(IdArg::parse(word, 0)?);
                if options.producer.is_some() {
                    return Err(Failure::reply(
                        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                    ));
                }
                break;
            } else {
                return Err(WireError::Syntax.into());
            }
            options.end += 1;
        }
        options.apply_limit(limit, is_xadd)?;
        if let Some(trim) = &mut options.trim {
            trim.references = references.unwrap_or_default();
        }
        Ok(options)
    }

    /// Parses `IDMPAUTO producer` or `IDMP producer id`.
    fn read_producer(&mut self, argv: Argv<'_>, has_id: bool) -> Outcome {
        let text = match (self.producer.is_some(), has_id) {
            (true, _) => "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            (_, true) if argv[self.end + 1].is_empty() => {
                "ERR syntax error, IDMP requires a non-empty producer ID"
            }
            (_, false) if argv[self.end + 1].is_empty() => {
                "ERR syntax error, IDMPAUTO requires a non-empty producer ID"
            }
            (_, true) if argv[self.end + 2].is_empty() => {
                "ERR syntax error, IDMP requires a non-empty idempotent ID"
            }
            _ => {
                self.producer = Some((self.end + 1, has_id));
                self.end += 1 + usize::from(has_id);
                return Ok(());
            }
        };
        Err(Failure::reply(text))
    }

    /// Parses `MAXLEN [= | ~] count` or `MINID [= | ~] id`.
    fn read_trim(&mut self, node: u64, argv: Argv<'_>, is_len: bool) -> Outcome {
        if self.trim.is_some() {
            return Err(Failure::reply(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let operator = &argv[self.end + 1];
        let has_operator = argv.len() - 1 - self.end >= 2 && matches!(operator, b"~" | b"=");
        self.end += 1 + usize::from(has_operator);
        let threshold = &argv[self.end];
        let strategy = if is_len {
            let len = u64::try_from(int(threshold)?);
            TrimStrategy::Len(
                len.map_err(|_| Failure::reply("ERR The MAXLEN argument must be >= 0."))?,
            )
        } else {
            TrimStrategy::From(StreamId::parse(threshold, 0)?)
        };
        let max = node.saturating_mul(TRIMMED_NODES_MAX).min(TRIMMED_MAX);
        let approximate = (has_operator && operator == b"~").then_some(max);
        self.trim = Some(Trim { strategy, approximate, node, references: RefPolicy::Keep });
        Ok(())
    }

    fn apply_limit(&mut self, limit: Option<u64>, is_xadd: bool) -> Outcome {
        let text = match (&mut self.trim, limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !is_xadd => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (Some(Trim { approximate: None, .. }), Some(_)) => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            (Some(Trim { approximate: Some(max), .. }), Some(limit)) => {
                *max = limit;
                return Ok(());
            }
            _ => return Ok(()),
        };
        Err(Failure::reply(text))
    }
}

impl Trim {
    /// Returns the number of entries to remove.
    fn excess(&self, stream: &Stream<'_>, totals: &StreamMeta) -> cairn_store::Result<u64> {
        let len = stream.len();
        let excess = match self.strategy {
            TrimStrategy::Len(max) => len.saturating_sub(max),
            TrimStrategy::From(id) => stream.seek(id)?.place,
        };
        let Some(max) = self.approximate else { return Ok(excess) };
        let excess = if max == 0 { excess } else { excess.min(max) };
        if excess == len {
            return Ok(len);
        }
        let first = self.first_node(len, totals);
        let behind = excess.checked_sub(first);
        Ok(behind.map_or(0, |behind| first + behind / self.node * self.node))
    }

    /// Returns how many entries the stream's first node would hold in Redis, assuming nodes of a
    /// fixed size.
    fn first_node(&self, len: u64, totals: &StreamMeta) -> u64 {
        self.node - totals.added.wrapping_sub(len) % self.node
    }

    /// Selects the entries to remove with DELREF or ACKED. Redis then checks each entry instead of
    /// dropping whole nodes, and `~` only makes it stop before a node that could exceed LIMIT.
    fn select_entries(
        &self,
        stream: &Stream<'_>,
        totals: &StreamMeta,
    ) -> cairn_store::Result<TrimSelection> {
        let len = stream.len();
        let (end, max) = match self.strategy {
            TrimStrategy::Len(max_len) => (len, len.saturating_sub(max_len)),
            TrimStrategy::From(id) => {
                let before = stream.seek(id)?.place;
                (before, before)
            }
        };
        let limit = self.approximate.filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        let (readers, mut chosen) = (AckChecker::of(stream)?, TrimSelection::default());
        let (mut place, mut next_node, mut size) = (0, 0, self.first_node(len, totals));
        if max == 0 {
            return Ok(chosen);
        }
        stream.walk(0, end, false, &mut |entry| {
            if place == next_node {
                let in_node = size.min(len - place);
                if (chosen.ids.len() as u64).saturating_add(in_node) > limit {
                    return Ok(false);
                }
                (next_node, size) = (place + size, self.node);
            }
            let id = entry.id()?;
            if self.references != RefPolicy::Acked || readers.is_acked_by_all(id)? {
                chosen.places.push(place);
                chosen.ids.push(id);
            }
            place += 1;
            Ok((chosen.ids.len() as u64) < max)
        })?;
        Ok(chosen)
    }
}

/// The individual entries that a trim removes.
#[derive(Default)]
struct TrimSelection {
    places: Vec<u64>,
    ids: Vec<StreamId>,
}

/// Estimates how many entries XADD or XTRIM would remove individually. Returns 0 for a bulk trim.
pub(crate) fn trimmed_entries(
    view: &View<'_>,
    stream: &Stream<'_>,
    argv: Argv<'_>,
    is_xadd: bool,
) -> u64 {
    // The command itself reports parse errors.
    let trim = Options::parse(view, argv, is_xadd).ok().and_then(|options| options.trim);
    let Some(trim) = trim.filter(|trim| trim.references != RefPolicy::Keep) else { return 0 };
    match trim.strategy {
        TrimStrategy::Len(max_len) => stream.len().saturating_sub(max_len),
        TrimStrategy::From(id) => stream.seek(id).map_or(0, |sought| sought.place),
    }
}

/// Trims a stream, and returns the number of entries removed.
pub(super) fn trim(
    edit: &mut StreamEdit<'_, '_>,
    totals: &StreamMeta,
    trim: Option<Trim>,
) -> Result<u64, EditError> {
    let Some(trim) = trim else { return Ok(0) };
    if trim.references != RefPolicy::Keep {
        let TrimSelection { places, ids } = trim.select_entries(&edit.stream()?, totals)?;
        if !places.is_empty() {
            edit.remove_each(&places)?;
        }
        if trim.references == RefPolicy::Delete {
            remove_from_pels(edit, &ids)?;
        }
        return Ok(places.len() as u64);
    }
    let excess = trim.excess(&edit.stream()?, totals)?;
    if excess > 0 {
        edit.remove(0, excess)?;
    }
    Ok(excess)
}

/// XTRIM key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]
pub(crate) fn xtrim(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let options = Options::parse(&cx.store.view(), argv, false)?;
    let key = cx.key(&argv[1]);
    let excess = cx.read_stream(&key, |stream| match options.trim {
        Some(trim) if trim.references == RefPolicy::Keep => {
            Ok(trim.excess(stream, &stream.metadata()?)?)
        }
        Some(trim) => Ok(trim.select_entries(stream, &stream.metadata()?)?.places.len() as u64),
        None => Ok(0),
    })?;
    let excess = excess.unwrap_or(0);
    if excess > 0 {
        cx.change_stream(&key, Growth::Unchecked, |edit| {
            let totals = edit.stream()?.metadata()?;
            trim(edit, &totals, options.trim)?;
            edit.set_metadata(totals)?;
            Ok(((), true))
        })?;
    }
    w.int(excess as i64);
    Ok(())
}

/// XDEL key id [id ...]
pub(crate) fn xdel(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    let found = cx.read_stream(&key, |stream| {
        let mut found = Vec::new();
        for id in parse_ids(argv.iter().skip(2))? {
            let sought = stream.seek(id)?;
            if sought.is_there {
                found.push((sought.place, id));
            }
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    })?;
    let found = found.unwrap_or_default();
    if let Some(&(_, last)) = found.last() {
        let places: Vec<u64> = found.iter().map(|(place, _)| *place).collect();
        cx.change_stream(&key, Growth::Unchecked, |edit| {
            let mut totals = edit.stream()?.metadata()?;
            edit.remove_each(&places)?;
            totals.deleted = totals.deleted.max(last);
            edit.set_metadata(totals)?;
            Ok(((), true))
        })?;
    }
    w.int(found.len() as i64);
    Ok(())
}
