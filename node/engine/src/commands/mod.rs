//! Command handlers: one per command, grouped by command family.
//!
//! Where possible, a handler validates its arguments, reads the keyspace through its context,
//! writes one reply and then modifies the data, in that order. An error leaves the data unchanged
//! and discards the partial reply. Arity is checked before the handler runs.

pub(crate) mod artifacts;
pub(crate) mod bits;
pub(crate) mod cross_shard;
pub(crate) mod databases;
mod event_log;
mod expiry;
pub(crate) mod geo;
mod hashes;
mod hyperloglog;
pub(crate) mod internal;
pub(crate) mod json;
pub(crate) mod keys;
pub(crate) mod lists;
pub(crate) mod object;
pub(crate) mod patch;
mod scan_options;
pub(crate) mod script_control;
pub(crate) mod search;
mod sets;
pub(crate) mod snapshots;
pub(crate) mod sort;
pub(crate) mod streams;
mod strings;
mod suggestions;
pub(crate) mod tables;
#[cfg(test)]
pub(crate) mod test;
mod vector_sets;
pub(crate) mod zsets;

use cairn_protocol::command::{AnsweredBy, CommandId};
use cairn_protocol::resp::{Argv, Writer};

use crate::base::failure::Outcome;
use crate::keyspace::{ReadContext, WriteContext};

pub(crate) type Read = fn(&mut ReadContext<'_>, Argv<'_>, &mut Writer<'_>) -> Outcome;
pub(crate) type Write = fn(&mut WriteContext<'_>, Argv<'_>, &mut Writer<'_>) -> Outcome;

/// Compile-time check that every command the engine serves has a handler of the right kind.
const _: () = {
    let mut at = 0;
    while at < CommandId::ALL.len() {
        let spec = CommandId::ALL[at].spec();
        let has_handler = match spec.answered_by {
            AnsweredBy::Read => matches!(handler(spec.id), Handler::Read(_)),
            AnsweredBy::Write => {
                matches!(
                    handler(spec.id),
                    Handler::Write(_) | Handler::Transaction | Handler::Records
                )
            }
            AnsweredBy::Script => matches!(handler(spec.id), Handler::Speculation),
            AnsweredBy::Server | AnsweredBy::Attempt => {
                matches!(handler(spec.id), Handler::Server)
            }
        };
        if !has_handler {
            panic!("{}", spec.name) // needs an arm in `handler` below that matches `answered_by`.
        }
        at += 1;
    }
};

/// How a command is executed.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Read(Read),
    Write(Write),
    /// A transaction: the engine executes its commands itself.
    Transaction,
    /// Uses system records that the engine caches: migration units, the shard map, dedup records.
    Records,
    /// The shard's leader does a speculation and replicates the effects ([`Scripts`](crate::Scripts)).
    Speculation,
    /// Handled by the server, because the command concerns the connection or node rather than the
    /// data.
    Server,
}

/// Returns the handler for `command`.
#[inline]
pub(crate) const fn handler(command: CommandId) -> Handler {
    use CommandId as Id;
    use Handler::{Read, Records, Server, Speculation, Transaction, Write};
    match command {
        Id::Get => Read(strings::get),
        Id::Set => Write(strings::set),
        Id::DelEx => Write(strings::delex),
        Id::DelIfEq => Write(strings::delifeq),
        Id::GetDel => Write(strings::getdel),
        Id::GetEx => Write(strings::getex),
        Id::GetSet => Write(strings::getset),
        Id::SetNx => Write(strings::setnx),
        Id::SetEx => Write(strings::setex),
        Id::PSetEx => Write(strings::psetex),
        Id::MGet => Read(strings::mget),
        Id::MSet => Write(strings::mset),
        Id::MSetNx => Write(strings::msetnx),
        Id::MSetEx => Write(strings::msetex),
        Id::Append => Write(strings::append),
        Id::StrLen => Read(strings::strlen),
        Id::Digest => Read(strings::digest),
        Id::Incr => Write(strings::incr),
        Id::Decr => Write(strings::decr),
        Id::IncrBy => Write(strings::incrby),
        Id::DecrBy => Write(strings::decrby),
        Id::IncrByFloat => Write(strings::incrbyfloat),
        Id::IncrEx => Write(strings::increx),
        Id::SetRange => Write(strings::setrange),
        Id::GetRange | Id::SubStr => Read(strings::getrange),
        Id::Lcs => Read(strings::lcs),

        Id::SetBit => Write(bits::setbit),
        Id::GetBit => Read(bits::getbit),
        Id::BitCount => Read(bits::bitcount),
        Id::BitPos => Read(bits::bitpos),
        Id::BitOp => Write(bits::bitop),
        Id::BitField => Write(bits::bitfield),
        Id::BitFieldRo => Read(bits::bitfield_ro),

        Id::PfAdd => Write(hyperloglog::pfadd),
        Id::PfCount => Read(hyperloglog::pfcount),
        Id::PfMerge => Write(hyperloglog::pfmerge),
        Id::PfDebug => Write(hyperloglog::pfdebug),
        Id::PfSelfTest => Read(hyperloglog::pfselftest),

        Id::ZAdd => Write(zsets::zadd),
        Id::ZIncrBy => Write(zsets::zincrby),
        Id::ZRem => Write(zsets::zrem),
        Id::ZScore => Read(zsets::zscore),
        Id::ZMScore => Read(zsets::zmscore),
        Id::ZCard => Read(zsets::zcard),
        Id::ZCount => Read(zsets::zcount),
        Id::ZLexCount => Read(zsets::zlexcount),
        Id::ZRank => Read(zsets::zrank),
        Id::ZRevRank => Read(zsets::zrevrank),
        Id::ZRange => Read(zsets::zrange),
        Id::ZRangeStore => Write(zsets::zrangestore),
        Id::ZRevRange => Read(zsets::zrevrange),
        Id::ZRangeByScore => Read(zsets::zrangebyscore),
        Id::ZRevRangeByScore => Read(zsets::zrevrangebyscore),
        Id::ZRangeByLex => Read(zsets::zrangebylex),
        Id::ZRevRangeByLex => Read(zsets::zrevrangebylex),
        Id::ZRemRangeByRank => Write(zsets::zremrangebyrank),
        Id::ZRemRangeByScore => Write(zsets::zremrangebyscore),
        Id::ZRemRangeByLex => Write(zsets::zremrangebylex),
        Id::ZPopMin => Write(zsets::zpopmin),
        Id::ZPopMax => Write(zsets::zpopmax),
        Id::ZMPop => Write(zsets::zmpop),
        Id::ZUnion => Read(zsets::zunion),
        Id::ZInter => Read(zsets::zinter),
        Id::ZDiff => Read(zsets::zdiff),
        Id::ZUnionStore => Write(zsets::zunionstore),
        Id::ZInterStore => Write(zsets::zinterstore),
        Id::ZDiffStore => Write(zsets::zdiffstore),
        Id::ZInterCard => Read(zsets::zintercard),
        Id::ZRandMember => Read(zsets::zrandmember),
        Id::ZScan => Read(zsets::zscan),

        Id::GeoAdd => Write(geo::geoadd),
        Id::GeoDist => Read(geo::geodist),
        Id::GeoHash => Read(geo::geohash),
        Id::GeoPos => Read(geo::geopos),
        Id::GeoSearch => Read(geo::geosearch),
        Id::GeoSearchStore => Write(geo::geosearchstore),
        Id::GeoRadius => Write(geo::georadius),
        Id::GeoRadiusRo => Read(geo::georadius_ro),
        Id::GeoRadiusByMember => Write(geo::georadiusbymember),
        Id::GeoRadiusByMemberRo => Read(geo::georadiusbymember_ro),

        Id::Del | Id::Unlink => Write(keys::del),
        Id::Dump => Read(keys::dump),
        Id::Restore | Id::RestoreAsking => Write(keys::restore),
        Id::Exists => Read(keys::exists),
        Id::Type => Read(keys::type_of),
        Id::Rename => Write(keys::rename),
        Id::RenameNx => Write(keys::renamenx),
        Id::Copy => Write(keys::copy),
        Id::Move => Write(keys::move_key),
        Id::Touch => Read(keys::touch),
        Id::Keys => Read(keys::keys),
        Id::Scan => Read(keys::scan),
        Id::ClusterScan => Read(keys::clusterscan),
        Id::RandomKey => Read(keys::randomkey),
        Id::DbSize => Read(keys::dbsize),
        Id::FlushDb => Write(keys::flushdb),
        Id::FlushAll => Write(keys::flushall),
        Id::SwapDb => Write(keys::swapdb),

        Id::HSet => Write(hashes::hset),
        Id::HSetNx => Write(hashes::hsetnx),
        Id::HMSet => Write(hashes::hmset),
        Id::HGet => Read(hashes::hget),
        Id::HMGet => Read(hashes::hmget),
        Id::HGetAll => Read(hashes::hgetall),
        Id::HKeys => Read(hashes::hkeys),
        Id::HVals => Read(hashes::hvals),
        Id::HDel => Write(hashes::hdel),
        Id::HLen => Read(hashes::hlen),
        Id::HExists => Read(hashes::hexists),
        Id::HStrLen => Read(hashes::hstrlen),
        Id::HIncrBy => Write(hashes::hincrby),
        Id::HIncrByFloat => Write(hashes::hincrbyfloat),
        Id::HScan => Read(hashes::hscan),
        Id::HRandField => Read(hashes::hrandfield),
        Id::HExpire => Write(hashes::hexpire),
        Id::HPExpire => Write(hashes::hpexpire),
        Id::HExpireAt => Write(hashes::hexpireat),
        Id::HPExpireAt => Write(hashes::hpexpireat),
        Id::HTtl => Read(hashes::httl),
        Id::HPTtl => Read(hashes::hpttl),
        Id::HExpireTime => Read(hashes::hexpiretime),
        Id::HPExpireTime => Read(hashes::hpexpiretime),
        Id::HPersist => Write(hashes::hpersist),
        Id::HGetEx => Write(hashes::hgetex),
        Id::HSetEx => Write(hashes::hsetex),
        Id::HGetDel => Write(hashes::hgetdel),

        Id::Sort => Write(sort::sort),
        Id::SortRo => Read(sort::sort_ro),

        Id::SAdd => Write(sets::sadd),
        Id::SRem => Write(sets::srem),
        Id::SMove => Write(sets::smove),
        Id::SIsMember => Read(sets::sismember),
        Id::SMIsMember => Read(sets::smismember),
        Id::SCard => Read(sets::scard),
        Id::SMembers => Read(sets::smembers),
        Id::SScan => Read(sets::sscan),
        Id::SPop => Write(sets::spop),
        Id::SRandMember => Read(sets::srandmember),
        Id::SInter => Read(sets::sinter),
        Id::SInterCard => Read(sets::sintercard),
        Id::SUnionCard => Read(sets::sunioncard),
        Id::SDiffCard => Read(sets::sdiffcard),
        Id::SInterStore => Write(sets::sinterstore),
        Id::SUnion => Read(sets::sunion),
        Id::SUnionStore => Write(sets::sunionstore),
        Id::SDiff => Read(sets::sdiff),
        Id::SDiffStore => Write(sets::sdiffstore),

        Id::LPush => Write(lists::lpush),
        Id::RPush => Write(lists::rpush),
        Id::LPushX => Write(lists::lpushx),
        Id::RPushX => Write(lists::rpushx),
        Id::LPop => Write(lists::lpop),
        Id::RPop => Write(lists::rpop),
        Id::LMPop => Write(lists::lmpop),
        Id::LLen => Read(lists::llen),
        Id::LIndex => Read(lists::lindex),
        Id::LSet => Write(lists::lset),
        Id::LRange => Read(lists::lrange),
        Id::LTrim => Write(lists::ltrim),
        Id::LInsert => Write(lists::linsert),
        Id::LRem => Write(lists::lrem),
        Id::LPos => Read(lists::lpos),
        Id::LMove => Write(lists::lmove),
        Id::LMoveM => Write(lists::lmovem),
        Id::RPopLPush => Write(lists::rpoplpush),

        Id::XAdd => Write(streams::xadd),
        Id::XLen => Read(streams::xlen),
        Id::XRange => Read(streams::xrange),
        Id::XRevRange => Read(streams::xrevrange),
        Id::XDel => Write(streams::xdel),
        Id::XTrim => Write(streams::xtrim),
        Id::XRead => Read(streams::xread),
        Id::XReadGroup => Write(streams::xreadgroup),
        Id::XAck => Write(streams::xack),
        Id::XPending => Read(streams::xpending),
        Id::XClaim => Write(streams::xclaim),
        Id::XAutoClaim => Write(streams::xautoclaim),
        Id::XAckDel => Write(streams::xackdel),
        Id::XDelEx => Write(streams::xdelex),
        Id::XNack => Write(streams::xnack),
        Id::XCfgSet => Write(streams::xcfgset),
        Id::XSetId => Write(streams::xsetid),
        Id::XGroupCreate => Write(streams::create),
        Id::XGroupSetId => Write(streams::set_id),
        Id::XGroupDestroy => Write(streams::destroy),
        Id::XGroupCreateConsumer => Write(streams::create_consumer),
        Id::XGroupDelConsumer => Write(streams::delete_consumer),
        Id::XInfoStream => Read(streams::info_stream),
        Id::XInfoGroups => Read(streams::info_groups),
        Id::XInfoConsumers => Read(streams::info_consumers),

        Id::JsonSet => Write(json::set),
        Id::JsonGet => Read(json::get),
        Id::JsonMGet => Read(json::mget),
        Id::JsonMSet => Write(json::mset),
        Id::JsonMerge => Write(json::merge),
        Id::JsonDel | Id::JsonForget => Write(json::del),
        Id::JsonClear => Write(json::clear),
        Id::JsonToggle => Write(json::toggle),
        Id::JsonType => Read(json::type_of),
        Id::JsonNumIncrBy => Write(json::numincrby),
        Id::JsonNumMultBy => Write(json::nummultby),
        Id::JsonNumPowBy => Write(json::numpowby),
        Id::JsonStrAppend => Write(json::strappend),
        Id::JsonStrLen => Read(json::strlen),
        Id::JsonArrAppend => Write(json::arrappend),
        Id::JsonArrIndex => Read(json::arrindex),
        Id::JsonArrInsert => Write(json::arrinsert),
        Id::JsonArrLen => Read(json::arrlen),
        Id::JsonArrPop => Write(json::arrpop),
        Id::JsonArrTrim => Write(json::arrtrim),
        Id::JsonObjKeys => Read(json::objkeys),
        Id::JsonObjLen => Read(json::objlen),
        Id::JsonResp => Read(json::resp),
        Id::JsonDebugMemory => Read(json::memory),

        Id::Ttl => Read(expiry::ttl),
        Id::PTtl => Read(expiry::pttl),
        Id::ExpireTime => Read(expiry::expiretime),
        Id::PExpireTime => Read(expiry::pexpiretime),
        Id::Expire => Write(expiry::expire),
        Id::PExpire => Write(expiry::pexpire),
        Id::ExpireAt => Write(expiry::expireat),
        Id::PExpireAt => Write(expiry::pexpireat),
        Id::Persist => Write(expiry::persist),

        Id::ObjectEncoding => Read(object::encoding),
        Id::ObjectFreq => Read(object::freq),
        Id::ObjectIdleTime => Read(object::idletime),
        Id::ObjectRefCount => Read(object::refcount),
        Id::MemoryUsage => Read(object::memory_usage),

        Id::Eval
        | Id::EvalSha
        | Id::EvalRo
        | Id::EvalShaRo
        | Id::FCall
        | Id::FCallRo
        | Id::ScriptExists
        | Id::ScriptFlush
        | Id::ScriptLoad
        | Id::FunctionDelete
        | Id::FunctionDump
        | Id::FunctionFlush
        | Id::FunctionList
        | Id::FunctionLoad
        | Id::FunctionRestore
        | Id::InternalAs => Speculation,
        Id::ScriptKill | Id::FunctionKill => Read(script_control::kill),
        Id::FunctionStats => Read(script_control::stats),

        Id::DbSnapshot => Write(databases::snapshot),
        Id::DbSnapshots => Read(databases::snapshots),
        Id::DbNumber => Read(databases::number),
        Id::DbDrop => Write(databases::drop_one),
        Id::DbRollback => Write(databases::roll_back),
        Id::DbBranch => Write(databases::branch),
        Id::DbAdopt => Write(databases::adopt),
        Id::DbDiff => Read(databases::diff),
        Id::DbMerge => Write(databases::merge),
        Id::DbChanges => Read(databases::changes),
        Id::DbSet => Write(databases::set),
        Id::DbInfo => Read(databases::info),
        Id::DbForget => Write(databases::forget),
        Id::DbList => Read(databases::list),
        Id::InternalName => Read(databases::names::find),
        Id::InternalTenant => Write(databases::tenants::change),
        Id::InternalNames => Write(databases::names::change),
        Id::InternalDatabase => Write(databases::internal::change),

        Id::SnapshotCreate => Write(snapshots::create),
        Id::SnapshotDrop => Write(snapshots::drop_one),
        Id::SnapshotRollback => Write(snapshots::roll_back),
        Id::SnapshotList => Read(snapshots::list),
        Id::SnapshotInfo => Read(snapshots::info),

        Id::FtCreate => Write(search::create),
        Id::FtAlter => Write(search::alter),
        Id::FtDropIndex => Write(search::drop_index),
        Id::FtAliasAdd => Write(search::alias_add),
        Id::FtAliasUpdate => Write(search::alias_update),
        Id::FtAliasDel => Write(search::alias_del),
        Id::FtAliasList => Read(search::alias_list),
        Id::FtSynUpdate => Write(search::synonyms::update),
        Id::FtSynDump => Read(search::synonyms::dump),
        Id::FtList => Read(search::list),
        Id::FtInfo => Read(search::info),
        Id::FtTagVals => Read(search::tag_values),
        Id::FtExplain => Read(search::explain),
        Id::FtExplainCli => Read(search::explain_cli),
        Id::FtConfig => Read(search::config),
        Id::FtAggregate => Read(search::aggregate),
        Id::FtSearch => Read(search::search),
        Id::FtHybrid => Read(search::hybrid),
        Id::FtProfile => Read(search::profile),
        Id::FtSugAdd => Write(suggestions::add),
        Id::FtSugDel => Write(suggestions::del),
        Id::FtSugGet => Read(suggestions::get),
        Id::FtSugLen => Read(suggestions::len),

        Id::Gather => Read(tables::gather),
        Id::Scatter => Write(tables::scatter),

        Id::VAdd => Write(vector_sets::vadd),
        Id::VRem => Write(vector_sets::vrem),
        Id::VSetAttr => Write(vector_sets::vsetattr),
        Id::VSim => Read(vector_sets::vsim),
        Id::VCard => Read(vector_sets::vcard),
        Id::VDim => Read(vector_sets::vdim),
        Id::VEmb => Read(vector_sets::vemb),
        Id::VGetAttr => Read(vector_sets::vgetattr),
        Id::VInfo => Read(vector_sets::vinfo),
        Id::VIsMember => Read(vector_sets::vismember),
        Id::VLinks => Read(vector_sets::vlinks),
        Id::VRandMember => Read(vector_sets::vrandmember),
        Id::VRange => Read(vector_sets::vrange),

        Id::InternalArtifact => Write(artifacts::change),
        Id::InternalArtifactOf => Read(artifacts::describe),
        Id::InternalPatch => Write(patch::patch),
        Id::InternalStage => Write(internal::stage),
        Id::InternalDropStages => Write(internal::drop_stages),
        Id::InternalReclaim => Write(internal::reclaim),
        Id::InternalExpire => Write(internal::expire),
        Id::InternalExec => Transaction,
        Id::InternalStoredPart => Write(cross_shard::stored_part),
        Id::InternalPrepared => Read(cross_shard::prepared),
        Id::InternalReady => Read(cross_shard::ready),
        Id::InternalVersion => Read(cross_shard::version),
        Id::InternalExport => Read(cross_shard::export),
        Id::InternalImport => Write(cross_shard::import),
        Id::InternalStep
        | Id::InternalUnits
        | Id::InternalShardMap
        | Id::InternalRecall
        | Id::InternalReceipts => Records,
        Id::InternalLimits => Write(internal::limits),
        Id::InternalMemory => Write(internal::memory),
        Id::InternalEvict => Write(internal::evict),
        Id::InternalFunctions => Write(internal::store_functions),
        Id::InternalDeny => Write(internal::deny),
        Id::InternalReserve => Write(cross_shard::reserve),
        Id::InternalEvent => Write(event_log::add),
        Id::InternalEvents => Read(event_log::read),
        Id::InternalClock => Write(internal::clock),
        Id::InternalFillLimit => Write(internal::fill_limit),
        Id::InternalUpgrade => Write(internal::upgrade),
        Id::InternalUpgrade5 => Write(internal::upgrade_5),
        Id::InternalUpgrade6 => Write(internal::upgrade_6),
        Id::InternalVoid => Write(internal::void),
        Id::InternalExpireFields => Write(internal::expire_fields),
        Id::InternalLong => Write(internal::long),
        Id::InternalSlots => Read(keys::slots),
        Id::InternalScanPart => Read(keys::scan_part),
        Id::InternalGroupSize => Read(keys::group_size),
        Id::InternalSearch => Read(crate::search::distributed::answer_part),
        Id::InternalConsolidate => Write(crate::keyspace::consolidation::apply_step),
        Id::InternalIndex => Write(crate::keyspace::backfill::apply_backfill),

        _ => Server,
    }
}
