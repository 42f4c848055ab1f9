//! Taking entries out: by id, or from the beginning on.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::View;

use super::references::References;
use super::{ids, int};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, WriteContext};
use crate::values::limits;
use crate::values::members::Stop;
use crate::values::stream::id::{Asked, StreamId};
use crate::values::stream::readers::{Readers, forget};
use crate::values::stream::{Stream, StreamEdit, Totals, entry};

/// Nodes that an approximate trim takes out at most, unless it is told otherwise; and entries.
const TRIMMED_NODES_MAX: u64 = 100;
const TRIMMED_MAX: u64 = 1_000_000;

/// Which entries stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kept {
    /// The last so many.
    Len(u64),
    /// Those from an id on.
    From(StreamId),
}

/// How a stream is trimmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trim {
    kept: Kept,
    /// More may stay, so that whole nodes go: so many entries at most, 0 for any number.
    approximate: Option<u64>,
    /// Entries of a node.
    node: u64,
    /// What becomes of deliveries.
    references: References,
}

/// What stands before the fields of XADD, and all of XTRIM's options.
#[derive(Debug)]
pub(super) struct Options {
    pub(super) trim: Option<Trim>,
    /// No stream is made.
    pub(super) is_for_existing: bool,
    /// Where XADD names a producer, and whether it names the entry as well.
    pub(super) producer: Option<(usize, bool)>,
    /// None for `*`.
    pub(super) id: Option<Asked>,
    /// The argument behind the options: XADD's id.
    pub(super) end: usize,
}

impl Options {
    /// Reads them in Redis's order, in which their errors show.
    pub(super) fn parse(view: &View<'_>, argv: Argv<'_>, is_xadd: bool) -> Outcome<Options> {
        let mut options =
            Options { trim: None, is_for_existing: false, producer: None, id: None, end: 2 };
        let (mut limit, mut references) = (None, None);
        while let Some(word) = argv.get(options.end) {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let more = argv.len() - 1 - options.end;
            let asked = References::named(word).filter(|_| references.is_none());
            if is_xadd && word == b"*" {
                break;
            } else if asked.is_some() {
                references = asked;
            } else if (is(b"MAXLEN") || is(b"MINID")) && more > 0 {
                options.read_trim(limits::stream_node(view), argv, is(b"MAXLEN"))?;
            } else if is(b"LIMIT") && more > 0 {
                let count = u64::try_from(int(&argv[options.end + 1])?);
                limit = Some(
                    count.map_err(|_| Failure::reply("ERR The LIMIT argument must be >= 0."))?,
                );
                options.end += 1;
            } else if is_xadd && is(b"NOMKSTREAM") {
                options.is_for_existing = true;
            } else if is_xadd && is(b"IDMPAUTO") && more > 0 {
                options.read_producer(argv, false)?;
            } else if is_xadd && is(b"IDMP") && more > 1 {
                options.read_producer(argv, true)?;
            } else if is_xadd {
                options.id = Some(Asked::parse(word, 0)?);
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

    /// Reads `IDMPAUTO producer` or `IDMP producer id`.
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

    /// Reads `MAXLEN [= | ~] count` or `MINID [= | ~] id`.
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
        let kept = if is_len {
            let len = u64::try_from(int(threshold)?);
            Kept::Len(len.map_err(|_| Failure::reply("ERR The MAXLEN argument must be >= 0."))?)
        } else {
            Kept::From(StreamId::parse(threshold, 0)?)
        };
        let most = node.saturating_mul(TRIMMED_NODES_MAX).min(TRIMMED_MAX);
        let approximate = (has_operator && operator == b"~").then_some(most);
        self.trim = Some(Trim { kept, approximate, node, references: References::Keep });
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
            (Some(Trim { approximate: Some(most), .. }), Some(limit)) => {
                *most = limit;
                return Ok(());
            }
            _ => return Ok(()),
        };
        Err(Failure::reply(text))
    }
}

impl Trim {
    /// How many entries go.
    fn excess(&self, stream: &Stream<'_>, totals: &Totals) -> cairn_store::Result<u64> {
        let len = stream.len();
        let excess = match self.kept {
            Kept::Len(most) => len.saturating_sub(most),
            Kept::From(id) => stream.seek(id)?.place,
        };
        let Some(most) = self.approximate else { return Ok(excess) };
        let excess = if most == 0 { excess } else { excess.min(most) };
        if excess == len {
            return Ok(len);
        }
        let first = self.first_node(len, totals);
        let behind = excess.checked_sub(first);
        Ok(behind.map_or(0, |behind| first + behind / self.node * self.node))
    }

    /// Entries of the first node: Redis begins another one every so many.
    fn first_node(&self, len: u64, totals: &Totals) -> u64 {
        self.node - totals.added.wrapping_sub(len) % self.node
    }

    /// Which entries go where groups are asked, by place. Redis looks at each then, and no node goes as a
    /// whole; `~` only has it stop before a node with which more might go than it may take.
    fn chosen(&self, stream: &Stream<'_>, totals: &Totals) -> cairn_store::Result<Chosen> {
        let len = stream.len();
        let (end, most) = match self.kept {
            Kept::Len(kept) => (len, len.saturating_sub(kept)),
            Kept::From(id) => {
                let before = stream.seek(id)?.place;
                (before, before)
            }
        };
        let limit = self.approximate.filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        let (readers, mut chosen) = (Readers::of(stream)?, Chosen::default());
        let (mut place, mut next_node, mut size) = (0, 0, self.first_node(len, totals));
        if most == 0 {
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
            let id = entry::id_of(entry.head()?)?;
            if self.references != References::Acked || readers.have_done_with(id)? {
                chosen.places.push(place);
                chosen.ids.push(id);
            }
            place += 1;
            Ok((chosen.ids.len() as u64) < most)
        })?;
        Ok(chosen)
    }
}

/// Single entries that a trim takes out.
#[derive(Default)]
struct Chosen {
    places: Vec<u64>,
    ids: Vec<StreamId>,
}

/// How many entries XADD or XTRIM would take out by looking at each of them; 0 where it looks at none.
pub(crate) fn trimmed_entries(
    view: &View<'_>,
    stream: &Stream<'_>,
    argv: Argv<'_>,
    is_xadd: bool,
) -> u64 {
    // What is wrong the command itself tells.
    let trim = Options::parse(view, argv, is_xadd).ok().and_then(|options| options.trim);
    let Some(trim) = trim.filter(|trim| trim.references != References::Keep) else { return 0 };
    match trim.kept {
        Kept::Len(kept) => stream.len().saturating_sub(kept),
        Kept::From(id) => stream.seek(id).map_or(0, |sought| sought.place),
    }
}

/// Trims a stream; says how many entries went.
pub(super) fn trim(
    edit: &mut StreamEdit<'_, '_>,
    totals: &Totals,
    trim: Option<Trim>,
) -> Result<u64, Stop> {
    let Some(trim) = trim else { return Ok(0) };
    if trim.references != References::Keep {
        let Chosen { places, ids } = trim.chosen(&edit.stream()?, totals)?;
        if !places.is_empty() {
            edit.remove_each(&places)?;
        }
        if trim.references == References::Delete {
            forget(edit, &ids)?;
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
        Some(trim) if trim.references == References::Keep => {
            Ok(trim.excess(stream, &stream.totals()?)?)
        }
        Some(trim) => Ok(trim.chosen(stream, &stream.totals()?)?.places.len() as u64),
        None => Ok(0),
    })?;
    let excess = excess.unwrap_or(0);
    if excess > 0 {
        cx.change_stream(&key, Growth::Unasked, |edit| {
            let totals = edit.stream()?.totals()?;
            trim(edit, &totals, options.trim)?;
            edit.set_totals(totals)?;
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
        for id in ids(argv.iter().skip(2))? {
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
        cx.change_stream(&key, Growth::Unasked, |edit| {
            let mut totals = edit.stream()?.totals()?;
            edit.remove_each(&places)?;
            totals.deleted = totals.deleted.max(last);
            edit.set_totals(totals)?;
            Ok(((), true))
        })?;
    }
    w.int(found.len() as i64);
    Ok(())
}
