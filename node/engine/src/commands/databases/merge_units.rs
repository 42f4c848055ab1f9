//! The threads, items and files of the Python package. Each spans several keys, which must all come
//! from the side that wins a conflict. `merge.lua` in that package merges them more finely, and
//! leaves no conflicts in them.

use cairn_store::{Record, Type, View};

use crate::base::failure::Outcome;
use crate::values::collection_views::KeyedCollection;
use crate::values::merging::{MergeEdit, MergedKey, Sides};

/// The field that each write of a thread changes.
const REVISION: &[u8] = b"revision";

/// What belongs to the main key of a thread, an item or a file.
#[derive(Default)]
pub(super) struct Unit {
    is_thread: bool,
    /// A thread's index or an item's vectors. It sorts after the main key.
    pub(super) companion: Option<Vec<u8>>,
    /// The sorted sets that list it, and its name in them.
    pub(super) listings: Vec<Vec<u8>>,
    pub(super) name: Vec<u8>,
}

impl Unit {
    /// Parses `PREFIX:thread:{ID}`, `PREFIX:store:{LABEL}:item:NAME` or
    /// `PREFIX:files:{VOLUME}:file:PATH`.
    pub(super) fn of(key: &[u8]) -> Option<Unit> {
        let key = str::from_utf8(key).ok()?;
        let (start, rest) = key.rsplit_once(":{")?;
        let ((prefix, kind), (tag, rest)) = (start.rsplit_once(':')?, rest.split_once('}')?);
        let listing = |name| format!("{start}:{{{tag}}}:{name}").into_bytes();
        Some(match kind {
            "thread" if rest.is_empty() => {
                Unit { is_thread: true, companion: Some(listing("index")), ..Unit::default() }
            }
            "store" => {
                let name = rest.strip_prefix(":item:").filter(|it| it.contains("%00"))?;
                Unit {
                    is_thread: false,
                    companion: Some(format!("{prefix}:vectors:{{{tag}}}:{name}").into_bytes()),
                    listings: vec![listing("index"), listing("deadlines")],
                    name: unquote(name)?,
                }
            }
            "files" => {
                let name = unquote(rest.strip_prefix(":file:")?)?;
                Unit { listings: vec![listing("index")], name, ..Unit::default() }
            }
            _ => return None,
        })
    }

    /// Whether this is a thread that both sides have written, so that its fields must not be mixed.
    pub(super) fn is_contested<'a>(&self, view: &View<'a>, sides: Sides<'_, 'a>) -> Outcome<bool> {
        if !self.is_thread || sides.iter().flatten().any(|it| it.ty() != Type::Hash) {
            return Ok(false);
        }
        let [base, ours, theirs] = sides.map(|it| KeyedCollection::of(view, it)?.get(REVISION));
        let base = base?;
        Ok(ours? != base && theirs? != base)
    }
}

/// Returns the edit that gives `name` its score in the winner's version of a listing, if that is
/// one on all sides.
pub(super) fn relist<'a>(
    view: &View<'a>,
    sides: Sides<'_, 'a>,
    winner: Option<&Record<'a>>,
    name: &[u8],
) -> Outcome<Option<MergedKey>> {
    let mut records = sides.into_iter().flatten().peekable();
    if records.peek().is_none()
        || records.any(|it| it.ty() != Type::ZSet || it.deadline_ms().is_some())
    {
        return Ok(None);
    }
    let score = KeyedCollection::of(view, winner)?.get(name)?;
    let growth_bytes = score.as_ref().map_or(0, |it| it.cost(name)) as i64;
    let edit = MergeEdit::Parts(Type::ZSet, vec![(name.to_vec(), score)]);
    Ok(Some(MergedKey { edit, deadline_ms: None, growth_bytes }))
}

fn unquote(name: &str) -> Option<Vec<u8>> {
    let mut parts = name.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (hex, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(hex, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    Some(bytes)
}
