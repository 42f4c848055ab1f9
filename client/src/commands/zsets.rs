//! Sorted set commands. Ranges by score and by member go through ZRANGE.

use cairn_protocol::number::push_f64;

use super::MemberScanOptions;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{List, Pairs};

/// A member and its score.
pub type Scored = (Vec<u8>, f64);

/// Options of ZADD. The default adds or updates every given member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ZAddOptions {
    /// The membership condition (NX or XX).
    pub condition: ZAddIf,
    /// The score condition (GT or LT).
    pub compare: ZAddCompare,
}

/// The membership condition of ZADD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ZAddIf {
    /// Add or update.
    #[default]
    Always,
    /// Only update existing members (XX).
    Member,
    /// Only add new members (NX).
    Missing,
}

/// The condition on a member's new score. New members are added regardless.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ZAddCompare {
    /// Update regardless of the current score.
    #[default]
    Any,
    /// Update only if the new score is greater (GT).
    Greater,
    /// Update only if the new score is less (LT).
    Less,
}

impl ZAddOptions {
    fn add_to(self, cmd: Cmd) -> Cmd {
        let cmd = match self.condition {
            ZAddIf::Always => cmd,
            ZAddIf::Member => cmd.arg("XX"),
            ZAddIf::Missing => cmd.arg("NX"),
        };
        match self.compare {
            ZAddCompare::Any => cmd,
            ZAddCompare::Greater => cmd.arg("GT"),
            ZAddCompare::Less => cmd.arg("LT"),
        }
    }
}

/// A bound of a score range. Use an infinity for no bound.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ScoreEnd {
    /// Includes the score.
    Inclusive(f64),
    /// Excludes the score.
    Exclusive(f64),
}

impl ScoreEnd {
    fn text(self) -> Vec<u8> {
        match self {
            Self::Inclusive(score) => number(score),
            Self::Exclusive(score) => [b"(".to_vec(), number(score)].concat(),
        }
    }
}

/// A bound of a lexicographic range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LexEnd<'a> {
    /// Before every member.
    Lowest,
    /// After every member.
    Highest,
    /// Includes the member.
    Inclusive(&'a [u8]),
    /// Excludes the member.
    Exclusive(&'a [u8]),
}

impl LexEnd<'_> {
    fn text(self) -> Vec<u8> {
        match self {
            Self::Lowest => b"-".to_vec(),
            Self::Highest => b"+".to_vec(),
            Self::Inclusive(member) => [b"[", member].concat(),
            Self::Exclusive(member) => [b"(", member].concat(),
        }
    }
}

/// A range of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ZRange<'a> {
    /// By rank, inclusive. Negative ranks count from the end.
    Rank(i64, i64),
    /// By score, lower bound first.
    Score(ScoreEnd, ScoreEnd),
    /// Lexicographic, lower bound first. For sets whose members all have the same score.
    Lex(LexEnd<'a>, LexEnd<'a>),
}

/// Options of ZRANGE. The default is ascending order without a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ZRangeOptions {
    /// Descending order (REV).
    pub reverse: bool,
    /// Offset and maximum count (LIMIT); not for ranges by rank.
    pub limit: Option<(u64, u64)>,
}

impl ZRange<'_> {
    fn ends(self) -> [Vec<u8>; 2] {
        match self {
            Self::Rank(start, stop) => [start, stop].map(|rank| rank.to_string().into_bytes()),
            Self::Score(min, max) => [min.text(), max.text()],
            Self::Lex(min, max) => [min.text(), max.text()],
        }
    }

    fn add_to(self, cmd: Cmd, options: ZRangeOptions) -> Cmd {
        let mut ends = self.ends();
        if options.reverse && !matches!(self, Self::Rank(..)) {
            ends.reverse();
        }
        let cmd = cmd.args(ends);
        let cmd = match self {
            Self::Rank(..) => cmd,
            Self::Score(..) => cmd.arg("BYSCORE"),
            Self::Lex(..) => cmd.arg("BYLEX"),
        };
        let cmd = cmd.flag("REV", options.reverse);
        match options.limit {
            Some((offset, count)) => cmd.arg("LIMIT").uint(offset).uint(count),
            None => cmd,
        }
    }
}

/// An end of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZEnd {
    /// The lowest scores.
    Min,
    /// The highest scores.
    Max,
}

impl ZEnd {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Min => "MIN",
            Self::Max => "MAX",
        }
    }
}

/// How a member's scores from several sets are combined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Aggregate {
    /// The sum.
    #[default]
    Sum,
    /// The minimum.
    Min,
    /// The maximum.
    Max,
    /// The weighted count of the sets that contain the member. Needs Redis 8.8.
    Count,
}

/// Options of ZUNION and ZINTER. The default sums the unweighted scores.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Combine<'a> {
    /// A score multiplier per set, or empty.
    pub weights: &'a [f64],
    /// How a member's scores from several sets are combined.
    pub aggregate: Aggregate,
}

impl Combine<'_> {
    fn add_to(self, cmd: Cmd) -> Cmd {
        let cmd = match self.weights {
            [] => cmd,
            weights => cmd.arg("WEIGHTS").args(weights.iter().map(|weight| number(*weight))),
        };
        match self.aggregate {
            Aggregate::Sum => cmd,
            Aggregate::Min => cmd.arg("AGGREGATE").arg("MIN"),
            Aggregate::Max => cmd.arg("AGGREGATE").arg("MAX"),
            Aggregate::Count => cmd.arg("AGGREGATE").arg("COUNT"),
        }
    }
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// ZADD: returns the number of members added.
    pub async fn zadd<M: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = (f64, M)>,
    ) -> Result<u64, Error> {
        self.call(with_members(Cmd::new("ZADD").arg(key), members)).await
    }

    /// ZADD with CH and options: returns the number of members added or updated.
    pub async fn zadd_with<M: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        options: ZAddOptions,
        members: impl IntoIterator<Item = (f64, M)>,
    ) -> Result<u64, Error> {
        let cmd = options.add_to(Cmd::new("ZADD").arg(key)).arg("CH");
        self.call(with_members(cmd, members)).await
    }

    /// ZADD with INCR: returns the new score, or `None` if a condition failed.
    pub async fn zadd_incr(
        &self,
        key: impl AsRef<[u8]>,
        options: ZAddOptions,
        by: f64,
        member: impl AsRef<[u8]>,
    ) -> Result<Option<f64>, Error> {
        let cmd = options.add_to(Cmd::new("ZADD").arg(key)).arg("INCR");
        self.call(cmd.arg(number(by)).arg(member)).await
    }

    /// ZINCRBY: returns the new score.
    pub async fn zincr_by(
        &self,
        key: impl AsRef<[u8]>,
        by: f64,
        member: impl AsRef<[u8]>,
    ) -> Result<f64, Error> {
        self.call(Cmd::new("ZINCRBY").arg(key).arg(number(by)).arg(member)).await
    }

    /// ZREM: returns the number of members removed.
    pub async fn zrem(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("ZREM").arg(key).args(members)).await
    }

    /// ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX: returns the number of members removed.
    pub async fn zrem_range(&self, key: impl AsRef<[u8]>, range: ZRange<'_>) -> Result<u64, Error> {
        let name = match range {
            ZRange::Rank(..) => "ZREMRANGEBYRANK",
            ZRange::Score(..) => "ZREMRANGEBYSCORE",
            ZRange::Lex(..) => "ZREMRANGEBYLEX",
        };
        self.call(Cmd::new(name).arg(key).args(range.ends())).await
    }

    /// ZSCORE: returns the score, or `None` if the member is missing.
    pub async fn zscore(
        &self,
        key: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
    ) -> Result<Option<f64>, Error> {
        self.call(Cmd::new("ZSCORE").arg(key).arg(member)).await
    }

    /// ZMSCORE: returns each member's score (`None` if missing).
    pub async fn zmscore(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<f64>>, Error> {
        self.call::<List<_>>(Cmd::new("ZMSCORE").arg(key).args(members)).await.map(|list| list.0)
    }

    /// ZCARD: returns the number of members.
    pub async fn zcard(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("ZCARD").arg(key)).await
    }

    /// ZCOUNT: returns the number of members with a score in the range.
    pub async fn zcount(
        &self,
        key: impl AsRef<[u8]>,
        min: ScoreEnd,
        max: ScoreEnd,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("ZCOUNT").arg(key).arg(min.text()).arg(max.text())).await
    }

    /// ZLEXCOUNT: returns the number of members in the range.
    pub async fn zlex_count(
        &self,
        key: impl AsRef<[u8]>,
        min: LexEnd<'_>,
        max: LexEnd<'_>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("ZLEXCOUNT").arg(key).arg(min.text()).arg(max.text())).await
    }

    /// ZRANK: returns the zero-based ascending rank, or `None` if the member is missing.
    pub async fn zrank(
        &self,
        key: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
    ) -> Result<Option<u64>, Error> {
        self.call(Cmd::new("ZRANK").arg(key).arg(member)).await
    }

    /// ZREVRANK: returns the zero-based descending rank, or `None` if the member is missing.
    pub async fn zrev_rank(
        &self,
        key: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
    ) -> Result<Option<u64>, Error> {
        self.call(Cmd::new("ZREVRANK").arg(key).arg(member)).await
    }

    /// ZRANK with WITHSCORE: returns the member's rank and score.
    pub async fn zrank_with_score(
        &self,
        key: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
    ) -> Result<Option<(u64, f64)>, Error> {
        self.call(Cmd::new("ZRANK").arg(key).arg(member).arg("WITHSCORE")).await
    }

    /// ZREVRANK with WITHSCORE: returns the member's rank in descending order, and its score.
    pub async fn zrev_rank_with_score(
        &self,
        key: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
    ) -> Result<Option<(u64, f64)>, Error> {
        self.call(Cmd::new("ZREVRANK").arg(key).arg(member).arg("WITHSCORE")).await
    }

    /// ZRANGE: returns the members in a range.
    pub async fn zrange(
        &self,
        key: impl AsRef<[u8]>,
        range: ZRange<'_>,
        options: ZRangeOptions,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let cmd = range.add_to(Cmd::new("ZRANGE").arg(key), options);
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// ZRANGE with WITHSCORES: returns members and scores. Lexicographic ranges are not supported.
    pub async fn zrange_with_scores(
        &self,
        key: impl AsRef<[u8]>,
        range: ZRange<'_>,
        options: ZRangeOptions,
    ) -> Result<Vec<Scored>, Error> {
        let cmd = range.add_to(Cmd::new("ZRANGE").arg(key), options).arg("WITHSCORES");
        self.call::<Pairs<_, _>>(cmd).await.map(|pairs| pairs.0)
    }

    /// ZRANGESTORE: stores the range in `to` and returns its size.
    pub async fn zrange_store(
        &self,
        to: impl AsRef<[u8]>,
        from: impl AsRef<[u8]>,
        range: ZRange<'_>,
        options: ZRangeOptions,
    ) -> Result<u64, Error> {
        self.call(range.add_to(Cmd::new("ZRANGESTORE").arg(to).arg(from), options)).await
    }

    /// ZPOPMIN: pops up to `count` members with the lowest scores.
    pub async fn zpop_min(&self, key: impl AsRef<[u8]>, count: u64) -> Result<Vec<Scored>, Error> {
        let cmd = Cmd::new("ZPOPMIN").arg(key).uint(count);
        self.call::<Pairs<_, _>>(cmd).await.map(|pairs| pairs.0)
    }

    /// ZPOPMAX: pops up to `count` members with the highest scores.
    pub async fn zpop_max(&self, key: impl AsRef<[u8]>, count: u64) -> Result<Vec<Scored>, Error> {
        let cmd = Cmd::new("ZPOPMAX").arg(key).uint(count);
        self.call::<Pairs<_, _>>(cmd).await.map(|pairs| pairs.0)
    }

    /// ZMPOP: pops up to `count` members from the first non-empty set. Returns the key and the
    /// members, or `None` if all are empty.
    pub async fn zmpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        end: ZEnd,
        count: u64,
    ) -> Result<Option<(Vec<u8>, Vec<Scored>)>, Error> {
        let cmd = with_keys(Cmd::new("ZMPOP"), keys).arg(end.word()).arg("COUNT").uint(count);
        let popped: Option<(Vec<u8>, Pairs<_, _>)> = self.call(cmd).await?;
        Ok(popped.map(|(key, members)| (key, members.0)))
    }

    /// ZUNION with WITHSCORES: returns the union of the sets.
    pub async fn zunion(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: Combine<'_>,
    ) -> Result<Vec<Scored>, Error> {
        let cmd = options.add_to(with_keys(Cmd::new("ZUNION"), keys)).arg("WITHSCORES");
        self.call::<Pairs<_, _>>(cmd).await.map(|pairs| pairs.0)
    }

    /// ZINTER with WITHSCORES: returns the intersection of the sets.
    pub async fn zinter(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: Combine<'_>,
    ) -> Result<Vec<Scored>, Error> {
        let cmd = options.add_to(with_keys(Cmd::new("ZINTER"), keys)).arg("WITHSCORES");
        self.call::<Pairs<_, _>>(cmd).await.map(|pairs| pairs.0)
    }

    /// ZDIFF with WITHSCORES: returns the members of the first set that are in no other set.
    pub async fn zdiff(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Scored>, Error> {
        let cmd = with_keys(Cmd::new("ZDIFF"), keys).arg("WITHSCORES");
        self.call::<Pairs<_, _>>(cmd).await.map(|pairs| pairs.0)
    }

    /// ZUNIONSTORE: stores the union in `to` and returns its size.
    pub async fn zunion_store(
        &self,
        to: impl AsRef<[u8]>,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: Combine<'_>,
    ) -> Result<u64, Error> {
        self.call(options.add_to(with_keys(Cmd::new("ZUNIONSTORE").arg(to), keys))).await
    }

    /// ZINTERSTORE: stores the intersection in `to` and returns its size.
    pub async fn zinter_store(
        &self,
        to: impl AsRef<[u8]>,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: Combine<'_>,
    ) -> Result<u64, Error> {
        self.call(options.add_to(with_keys(Cmd::new("ZINTERSTORE").arg(to), keys))).await
    }

    /// ZDIFFSTORE: stores the difference in `to` and returns its size.
    pub async fn zdiff_store(
        &self,
        to: impl AsRef<[u8]>,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(with_keys(Cmd::new("ZDIFFSTORE").arg(to), keys)).await
    }

    /// ZINTERCARD: returns the size of the intersection, optionally capped at `limit`.
    pub async fn zinter_card(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        limit: Option<u64>,
    ) -> Result<u64, Error> {
        let cmd = with_keys(Cmd::new("ZINTERCARD"), keys);
        self.call(match limit {
            Some(limit) => cmd.arg("LIMIT").uint(limit),
            None => cmd,
        })
        .await
    }

    /// ZRANDMEMBER: returns a random member, or `None` if the key is missing.
    pub async fn zrand_member(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("ZRANDMEMBER").arg(key)).await
    }

    /// ZRANDMEMBER: returns up to `count` distinct random members. A negative count allows
    /// duplicates.
    pub async fn zrand_members(
        &self,
        key: impl AsRef<[u8]>,
        count: i64,
    ) -> Result<Vec<Scored>, Error> {
        let cmd = Cmd::new("ZRANDMEMBER").arg(key).int(count).arg("WITHSCORES");
        self.call::<Pairs<_, _>>(cmd).await.map(|pairs| pairs.0)
    }

    /// ZSCAN: returns the next cursor and a page of members. Iteration starts and ends with
    /// cursor 0. A member that exists throughout is returned at least once.
    pub async fn zscan(
        &self,
        key: impl AsRef<[u8]>,
        cursor: u64,
        options: MemberScanOptions<'_>,
    ) -> Result<(u64, Vec<Scored>), Error> {
        let cmd = options.add_to(Cmd::new("ZSCAN").arg(key).uint(cursor));
        let (next, Pairs(members)): (Vec<u8>, Pairs<_, _>) = self.call(cmd).await?;
        Ok((super::cursor(&next)?, members))
    }

    /// ZSCAN with NOSCORES: like [`Client::zscan`], but returns only names. As in Valkey.
    pub async fn zscan_names(
        &self,
        key: impl AsRef<[u8]>,
        cursor: u64,
        options: MemberScanOptions<'_>,
    ) -> Result<(u64, Vec<Vec<u8>>), Error> {
        let cmd = options.add_to(Cmd::new("ZSCAN").arg(key).uint(cursor)).arg("NOSCORES");
        let (next, List(names)): (Vec<u8>, List<_>) = self.call(cmd).await?;
        Ok((super::cursor(&next)?, names))
    }
}

/// Formats a score as an argument.
fn number(score: f64) -> Vec<u8> {
    let mut text = Vec::new();
    push_f64(&mut text, score);
    text
}

pub(super) fn with_members<M: AsRef<[u8]>>(
    cmd: Cmd,
    members: impl IntoIterator<Item = (f64, M)>,
) -> Cmd {
    members.into_iter().fold(cmd, |cmd, (score, member)| cmd.arg(number(score)).arg(member))
}

pub(super) fn with_keys(cmd: Cmd, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Cmd {
    let keys: Vec<_> = keys.into_iter().collect();
    cmd.uint(keys.len() as u64).args(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_bounds_use_redis_syntax() {
        let range = ZRange::Score(ScoreEnd::Exclusive(0.5), ScoreEnd::Inclusive(f64::INFINITY));
        assert_eq!(range.ends(), [b"(0.5".to_vec(), b"inf".to_vec()]);
        let range = ZRange::Lex(LexEnd::Lowest, LexEnd::Exclusive(b"x"));
        assert_eq!(range.ends(), [b"-".to_vec(), b"(x".to_vec()]);
    }
}
