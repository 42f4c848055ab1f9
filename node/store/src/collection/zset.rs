//! Sorted sets: members with their scores as values, plus an order tree.

use super::{Edit, Tree};
use crate::blob::Record;
use crate::error::{Result, StoreError};
use crate::pool::Store;
use crate::zset_order::{self, Bound};
use std::borrow::Cow;
use std::ops::Range;

/// Per-member overhead in the order tree: an entry in a two-thirds-full leaf, plus its share of
/// inner nodes.
pub(crate) const RANK_BYTES: u64 = 26;

/// Decodes the score from a member's record.
fn score_of(member: &Record<'_>) -> Result<f64> {
    match member.value().as_inline().and_then(|value| value.try_into().ok()) {
        Some(bytes) => Ok(f64::from_bits(u64::from_le_bytes(bytes))),
        None => Err(StoreError::corrupt("a member without a score", member.at)),
    }
}

impl<'a> Tree<'a> {
    /// The score of a member.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a block on the path is corrupt.
    pub fn score(&self, name: &[u8]) -> Result<Option<f64>> {
        self.member(name)?.map(|member| score_of(&member)).transpose()
    }

    /// Returns the rank of the member with this score and name, if it exists.
    ///
    /// # Errors
    /// As [`Tree::score`].
    pub fn rank_of(&self, score: f64, name: &[u8]) -> Result<Option<u64>> {
        zset_order::rank_of(self.mem(), self.roots.order, score, name)
    }

    /// Counts the members below a bound.
    ///
    /// # Errors
    /// As [`Tree::score`].
    pub fn count_below(&self, bound: Bound<'_>) -> Result<u64> {
        zset_order::count_below(self.mem(), self.roots.order, &bound)
    }

    /// Visits members and scores from `from_rank` until `visit` returns `false`. With `reverse`,
    /// descends, starting at the last member if `from_rank` is past the end.
    ///
    /// # Errors
    /// As [`Tree::score`]; any error from `visit`.
    pub fn visit_by_rank(
        &self,
        from_rank: u64,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], f64) -> Result<bool>,
    ) -> Result<()> {
        zset_order::walk(self.mem(), self.roots.order, from_rank, reverse, &mut |member| {
            visit(&member.key()?, score_of(member)?)
        })
    }

    /// Calls `choose` with the score of each member in `ranks`, passing -0 as 0. Members for which
    /// it returns `Some` are read and passed to `visit`, until `visit` returns `false`.
    ///
    /// # Errors
    /// As [`Tree::visit_by_rank`].
    pub fn visit_filtered<T>(
        &self,
        ranks: Range<u64>,
        mut choose: impl FnMut(f64) -> Option<T>,
        mut visit: impl FnMut(Cow<'a, [u8]>, f64, T) -> bool,
    ) -> Result<()> {
        let mut left = ranks.end.saturating_sub(ranks.start);
        if left == 0 {
            return Ok(());
        }
        zset_order::walk_scores(self.mem(), self.roots.order, ranks.start, |score, at| {
            left -= 1;
            let Some(chosen) = choose(score) else { return Ok(left > 0) };
            let member = Record::read(self.mem(), at)?;
            Ok(visit(member.key()?, score_of(&member)?, chosen) && left > 0)
        })
    }
}

impl Edit<'_> {
    /// Adds a member or updates its score, and returns the old score. An equal score, including a
    /// zero of either sign, changes nothing. The score must not be NaN.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::TooLong`].
    pub fn zset_put(&mut self, name: &[u8], score: f64) -> Result<Option<f64>> {
        let old_score = self.tree()?.score(name)?;
        self.zset_replace(name, old_score, score).map(|()| old_score)
    }

    /// Like [`Edit::zset_put`] without its lookup, for a member whose score is `old_score`.
    ///
    /// # Errors
    /// As [`Edit::zset_put`].
    pub fn zset_replace(&mut self, name: &[u8], old_score: Option<f64>, score: f64) -> Result<()> {
        assert!(!score.is_nan(), "a score that has no place in an order");
        debug_assert_eq!(self.tree()?.score(name)?, old_score);
        if old_score == Some(score) {
            return Ok(());
        }
        let key = self.member_key(name);
        let at = self.write_member(&key, &score.to_bits().to_le_bytes())?;
        let cell = self.order_cell();
        if let Some(old_score) = old_score {
            zset_order::remove(&mut self.store.heap, cell, old_score, name)?;
        } else {
            self.bytes += RANK_BYTES;
        }
        if let Some(old) = self.link_member_or_free(&key, at)? {
            self.store.free_blob(old)?;
        }
        zset_order::insert(&mut self.store.heap, cell, (score, name), at)
    }

    /// Removes a member; returns its score.
    ///
    /// # Errors
    /// [`StoreError::Full`] when even the reserve is exhausted; [`StoreError::Corrupt`].
    pub fn zset_remove(&mut self, name: &[u8]) -> Result<Option<f64>> {
        let Some(score) = self.tree()?.score(name)? else { return Ok(None) };
        self.zset_remove_scored(name, score).map(|()| Some(score))
    }

    /// Like [`Edit::zset_remove`] without its lookup, for a member that has this score.
    ///
    /// # Errors
    /// As [`Edit::zset_remove`].
    pub fn zset_remove_scored(&mut self, name: &[u8], score: f64) -> Result<()> {
        let cell = self.order_cell();
        zset_order::remove(&mut self.store.heap, cell, score, name)?;
        if let Some(old) = self.unlink_member(name)? {
            self.store.free_blob(old)?;
            self.bytes -= RANK_BYTES;
        }
        Ok(())
    }
}

impl Store {
    /// Upper bound on the growth of [`Store::content_bytes`] from a new sorted set member.
    pub fn zset_member_cost(name_len: usize) -> u64 {
        super::member_bytes(name_len, size_of::<f64>() as u64) + RANK_BYTES
    }
}
