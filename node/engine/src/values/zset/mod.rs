//! Sorted sets: members ordered by score, then lexicographically.
//!
//! A small set is packed as alternating members and 8-byte scores, in order, or is a table if its
//! members are integers. A large set has a tree by member and a counted tree by score. Handlers work
//! with ranks and members and never see the representation.
//!
//! The reported encoding is a sticky label, as in Redis: `listpack` turns negative zero into zero,
//! while `skiplist` preserves it.

mod edit;
mod range;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use cairn_protocol::WireError;
use cairn_protocol::number::{push_f64, push_f64_17_digits};
use cairn_store::{Bound, Encoding, Record, StoreError, Tree, Type, View};

use super::encoding_limits::ListpackLimit;
use super::integer_table::Table;
use super::packed::{Entries, EntryOffset, Packed, PackedCorruption};
use crate::base::failure::{Failure, Outcome};

pub(crate) use edit::{ZSetEdit, ZSetStorage, member_cost, pack, put_all, tabulate};
pub(crate) use range::{LexBound, LexRange, ScoreBound, ScoreRange};

/// An owned member and its score.
pub(crate) type Member = (Vec<u8>, f64);

const SCORE_BYTES: usize = 8;
/// Up to this size, lex ranges use a linear search, which matches a Redis listpack when scores
/// differ.
const LINEAR_SEARCH_MEMBERS_MAX: u64 = 128;

/// A read-only view of a sorted set.
pub(crate) enum ZSet<'a> {
    Packed(Packed<'a>),
    Table(Table<'a>),
    Tree(Tree<'a>),
}

impl<'a> ZSet<'a> {
    /// Opens the sorted set in `record`. Fails with WRONGTYPE for other types.
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<ZSet<'a>> {
        require(record)?;
        Ok(match view.tree(record) {
            Some(tree) => ZSet::Tree(tree),
            None => match Table::of(record)? {
                Some(table) => ZSet::Table(table),
                None => ZSet::Packed(Packed::of(record)?),
            },
        })
    }

    /// Returns the number of members.
    pub(crate) fn len(&self) -> u64 {
        match self {
            ZSet::Packed(packed) => packed.len() as u64 / 2,
            ZSet::Table(table) => table.len() as u64,
            ZSet::Tree(tree) => tree.len(),
        }
    }

    /// Returns a member's score.
    pub(crate) fn score(&self, name: &[u8]) -> Outcome<Option<f64>> {
        match self {
            ZSet::Packed(packed) => Ok(find_packed(packed, name)?.map(|(_, score)| score)),
            ZSet::Table(table) => Ok(table.find(name).map(|index| table.score(index))),
            ZSet::Tree(tree) => Ok(tree.score(name)?),
        }
    }

    /// Returns a member's ascending rank and its score.
    pub(crate) fn rank(&self, name: &[u8]) -> Outcome<Option<(u64, f64)>> {
        match self {
            ZSet::Packed(packed) => find_packed(packed, name),
            ZSet::Table(table) => {
                Ok(table.find(name).map(|index| (index as u64, table.score(index))))
            }
            ZSet::Tree(tree) => {
                let Some(score) = tree.score(name)? else { return Ok(None) };
                match tree.rank_of(score, name)? {
                    Some(rank) => Ok(Some((rank, score))),
                    None => Err(corrupt_score_index()),
                }
            }
        }
    }

    /// Returns the ranks of the members whose scores are in `range`.
    pub(crate) fn span_by_score(&self, range: &ScoreRange) -> Outcome<Range<u64>> {
        let (from, to) = match self {
            ZSet::Packed(packed) => {
                let (mut from, mut to) = (0, 0);
                for pair in Pairs::of(packed) {
                    let (_, score) = pair?;
                    from += u64::from(range.is_above(score));
                    to += u64::from(!range.is_below(score));
                }
                (from, to)
            }
            ZSet::Table(table) => (
                table.partition_point(|index| range.is_above(table.score(index))) as u64,
                table.partition_point(|index| !range.is_below(table.score(index))) as u64,
            ),
            ZSet::Tree(tree) => {
                let (min, max) = (range.min, range.max);
                let min = match min.exclusive {
                    true => Bound::AfterScore(min.score),
                    false => Bound::BeforeScore(min.score),
                };
                let max = match max.exclusive {
                    true => Bound::BeforeScore(max.score),
                    false => Bound::AfterScore(max.score),
                };
                (tree.count_below(min)?, tree.count_below(max)?)
            }
        };
        Ok(from..to.max(from))
    }

    /// Returns the ranks of the members in a lex range.
    ///
    /// The result is unspecified if scores differ. Small sets match a Redis listpack, where it
    /// depends on the direction.
    pub(crate) fn span_by_name(&self, range: &LexRange<'_>, reverse: bool) -> Outcome<Range<u64>> {
        if range.is_empty() {
            return Ok(0..0);
        }
        match self {
            ZSet::Tree(tree) if tree.len() > LINEAR_SEARCH_MEMBERS_MAX => {
                tree_span_by_name(tree, range)
            }
            _ => self.linear_span_by_name(range, reverse),
        }
    }

    /// Searches like a Redis listpack: skips members from one end until the range starts, then
    /// continues until it ends.
    fn linear_span_by_name(&self, range: &LexRange<'_>, reverse: bool) -> Outcome<Range<u64>> {
        let mut sides = Vec::with_capacity(self.len() as usize);
        self.visit(0..self.len(), false, &mut |name, _| {
            sides.push((range.is_above(name), range.is_below(name)));
        })?;
        let all_outside = match (sides.first(), sides.last()) {
            (Some((_, first_is_below)), Some((last_is_above, _))) => {
                *first_is_below || *last_is_above
            }
            _ => true,
        };
        if all_outside {
            return Ok(0..0);
        }
        let (above, below) = (|side: &&(bool, bool)| side.0, |side: &&(bool, bool)| side.1);
        let span = if reverse {
            let end = sides.len() - sides.iter().rev().take_while(below).count();
            end - sides[..end].iter().rev().take_while(|side| !above(side)).count()..end
        } else {
            let start = sides.iter().take_while(above).count();
            start..start + sides[start..].iter().take_while(|side| !below(side)).count()
        };
        Ok(span.start as u64..span.end as u64)
    }

    /// Visits the members in `span`, which must be in bounds, in ascending order or descending if
    /// `reverse`.
    pub(crate) fn visit(
        &self,
        span: Range<u64>,
        reverse: bool,
        each: &mut dyn FnMut(&[u8], f64),
    ) -> Outcome {
        match self {
            _ if span.is_empty() => Ok(()),
            ZSet::Packed(packed) => visit_packed(packed, span, reverse, each),
            ZSet::Table(table) => {
                for index in table.rows(span, reverse) {
                    each(table.name(index).as_bytes(), table.score(index));
                }
                Ok(())
            }
            ZSet::Tree(tree) => {
                let from = if reverse { span.end - 1 } else { span.start };
                let mut left = span.end - span.start;
                tree.visit_by_rank(from, reverse, &mut |name, score| {
                    each(name, score);
                    left -= 1;
                    Ok(left > 0)
                })?;
                if left == 0 { Ok(()) } else { Err(corrupt_score_index()) }
            }
        }
    }

    /// Visits all members in order until `each` returns `false`.
    pub(crate) fn for_each(&self, each: &mut dyn FnMut(&[u8], f64) -> Outcome<bool>) -> Outcome {
        match self {
            ZSet::Packed(packed) => {
                for pair in Pairs::of(packed) {
                    let (name, score) = pair?;
                    if !each(name, score)? {
                        break;
                    }
                }
                Ok(())
            }
            ZSet::Table(table) => {
                for index in 0..table.len() {
                    if !each(table.name(index).as_bytes(), table.score(index))? {
                        break;
                    }
                }
                Ok(())
            }
            ZSet::Tree(tree) => {
                let mut outcome = Ok(true);
                tree.visit_by_rank(0, false, &mut |name, score| {
                    outcome = each(name, score);
                    Ok(matches!(outcome, Ok(true)))
                })?;
                outcome.map(|_| ())
            }
        }
    }

    /// Visits the members in `span` for whose score `choose` returns `Some`, until `each` returns
    /// `false`.
    pub(crate) fn visit_filtered<T>(
        &self,
        span: Range<u64>,
        mut choose: impl FnMut(f64) -> Option<T>,
        mut each: impl FnMut(Cow<'a, [u8]>, f64, T) -> bool,
    ) -> Outcome {
        let packed = match self {
            ZSet::Tree(tree) => return Ok(tree.visit_filtered(span, choose, each)?),
            ZSet::Packed(packed) => packed,
            ZSet::Table(table) => {
                for index in table.rows(span, false) {
                    let score = table.score(index);
                    let name = || Cow::Owned(table.name(index).as_bytes().to_vec());
                    if choose(score).is_some_and(|chosen| !each(name(), score, chosen)) {
                        break;
                    }
                }
                return Ok(());
            }
        };
        for pair in Pairs::of(packed).take(span.end as usize).skip(span.start as usize) {
            let (name, score) = pair?;
            if choose(score).is_some_and(|chosen| !each(Cow::Borrowed(name), score, chosen)) {
                break;
            }
        }
        Ok(())
    }

    /// Visits about `count` members from `cursor` and returns the next cursor, or 0 at the end. A
    /// packed set or a table is visited in one call.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: u64,
        each: &mut dyn FnMut(&[u8], f64),
    ) -> Outcome<u64> {
        let ZSet::Tree(tree) = self else {
            self.visit(0..self.len(), false, each)?;
            return Ok(0);
        };
        let mut seen = 0;
        Ok(tree.scan(cursor, &mut |member| {
            each(&member.key()?, score_of(member)?);
            seen += 1;
            Ok(seen < count)
        })?)
    }
}

/// Fails with WRONGTYPE unless the record is a sorted set.
fn require(record: &Record<'_>) -> Outcome {
    if record.ty() == Type::ZSet { Ok(()) } else { Err(WireError::WrongType.into()) }
}

/// Returns a copy of all members and scores.
pub(crate) fn copy_of(set: &ZSet<'_>) -> Outcome<Vec<Member>> {
    let mut members = Vec::with_capacity(set.len() as usize);
    set.visit(0..set.len(), false, &mut |name, score| members.push((name.to_vec(), score)))?;
    Ok(members)
}

/// Returns the encoding for a set of `len` members, the longest of which has `longest` bytes.
pub(crate) fn encoding_of(limit: ListpackLimit, len: u64, longest: usize) -> Encoding {
    if len <= limit.entries && longest as u64 <= limit.value_bytes {
        Encoding::Listpack
    } else {
        Encoding::Skiplist
    }
}

/// Returns the score as stored under `encoding`. A listpack stores whole numbers as integers, so -0
/// becomes 0.
pub(crate) fn stored_score(score: f64, encoding: Encoding) -> f64 {
    if encoding == Encoding::Listpack { score + 0.0 } else { score }
}

/// Appends a score as ZSCAN formats it, which depends on the encoding.
pub(crate) fn push_scanned_score(out: &mut Vec<u8>, score: f64, encoding: Encoding) {
    if encoding == Encoding::Listpack {
        push_f64(out, score)
    } else {
        push_f64_17_digits(out, score)
    }
}

/// Orders by score, then by member. Scores are never NaN, and -0 equals 0.
fn order(a: (f64, &[u8]), b: (f64, &[u8])) -> Ordering {
    a.0.partial_cmp(&b.0).unwrap_or(Ordering::Equal).then_with(|| a.1.cmp(b.1))
}

/// Sorts by score, then by member.
pub(crate) fn sort(members: &mut [Member]) {
    members.sort_by(|a, b| {
        cairn_protocol::fuel::burn(1);
        order((a.1, &a.0), (b.1, &b.0))
    });
}

/// An ordered iterator over a packed set's members and scores.
struct Pairs<'p>(Entries<'p>);

impl<'p> Pairs<'p> {
    fn of(packed: &Packed<'p>) -> Pairs<'p> {
        Pairs(packed.iter())
    }

    /// Returns the position of the next pair.
    fn spot(&self) -> EntryOffset {
        self.0.offset()
    }
}

impl<'p> Iterator for Pairs<'p> {
    type Item = Result<(&'p [u8], f64), PackedCorruption>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let pair = self.0.next_pair()?;
        Some(pair.and_then(|(name, score)| {
            let score: [u8; SCORE_BYTES] = score.try_into().map_err(|_| self.0.corruption())?;
            Ok((name, f64::from_le_bytes(score)))
        }))
    }
}

fn find_packed(packed: &Packed<'_>, name: &[u8]) -> Outcome<Option<(u64, f64)>> {
    for (rank, pair) in (0..).zip(Pairs::of(packed)) {
        let (member, score) = pair?;
        if member == name {
            return Ok(Some((rank, score)));
        }
    }
    Ok(None)
}

fn tree_span_by_name(tree: &Tree<'_>, range: &LexRange<'_>) -> Outcome<Range<u64>> {
    let mut lowest = None;
    tree.visit_by_rank(0, false, &mut |_, score| {
        lowest = Some(score);
        Ok(false)
    })?;
    let Some(score) = lowest else { return Ok(0..0) };
    let from = match range.min {
        LexBound::Lowest => 0,
        LexBound::Inclusive(name) => tree.count_below(Bound::BeforeMember(score, name))?,
        LexBound::Exclusive(name) => tree.count_below(Bound::AfterMember(score, name))?,
        LexBound::Highest => tree.len(),
    };
    let to = match range.max {
        LexBound::Lowest => 0,
        LexBound::Inclusive(name) => tree.count_below(Bound::AfterMember(score, name))?,
        LexBound::Exclusive(name) => tree.count_below(Bound::BeforeMember(score, name))?,
        LexBound::Highest => tree.len(),
    };
    Ok(from..to.max(from))
}

fn visit_packed(
    packed: &Packed<'_>,
    span: Range<u64>,
    reverse: bool,
    each: &mut dyn FnMut(&[u8], f64),
) -> Outcome {
    let count = (span.end - span.start) as usize;
    let pairs = Pairs::of(packed).skip(span.start as usize).take(count);
    if !reverse {
        for pair in pairs {
            let (name, score) = pair?;
            each(name, score);
        }
        return Ok(());
    }
    let pairs: Vec<(&[u8], f64)> = pairs.collect::<Result<_, _>>()?;
    for (name, score) in pairs.into_iter().rev() {
        each(name, score);
    }
    Ok(())
}

/// Decodes the score from a tree member's record.
fn score_of(member: &Record<'_>) -> Result<f64, StoreError> {
    let bytes = member.value().as_inline().and_then(|bytes| bytes.try_into().ok());
    match bytes {
        Some(bytes) => Ok(f64::from_le_bytes(bytes)),
        None => Err(StoreError::corrupt("a member whose score is not a double", member.offset())),
    }
}

#[cold]
fn corrupt_score_index() -> Failure {
    StoreError::corrupt("a sorted set whose score index and members disagree", 0).into()
}
