//! Redis's keyspace event names.

use cairn_protocol::command::CommandId;

use super::EventClasses;

/// The keyspace event that a change emits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Named {
    pub(super) class: EventClasses,
    pub(super) name: &'static str,
    /// The change removes elements, and `del` follows if none remain. Otherwise a deleted key emits
    /// only `del`.
    pub(super) shrinks: bool,
}

impl Named {
    const fn change(class: EventClasses, name: &'static str) -> Named {
        Named { class, name, shrinks: false }
    }

    const fn removal(class: EventClasses, name: &'static str) -> Named {
        Named { class, name, shrinks: true }
    }

    pub(crate) const DEL: Named = Named::change(EventClasses::GENERIC, "del");
    pub(crate) const EXPIRE: Named = Named::change(EventClasses::GENERIC, "expire");
    pub(crate) const PERSIST: Named = Named::change(EventClasses::GENERIC, "persist");
    pub(crate) const RENAME_FROM: Named = Named::change(EventClasses::GENERIC, "rename_from");
    pub(crate) const RENAME_TO: Named = Named::change(EventClasses::GENERIC, "rename_to");
    pub(crate) const MOVE_FROM: Named = Named::change(EventClasses::GENERIC, "move_from");
    pub(crate) const MOVE_TO: Named = Named::change(EventClasses::GENERIC, "move_to");
    pub(crate) const EXPIRED: Named = Named::change(EventClasses::EXPIRED, "expired");
    pub(crate) const EVICTED: Named = Named::change(EventClasses::EVICTED, "evicted");
    pub(crate) const NEW: Named = Named::change(EventClasses::NEW, "new");
    pub(crate) const MISSED: Named = Named::change(EventClasses::MISSED, "keymiss");
    pub(crate) const INCRBYFLOAT: Named = Named::change(EventClasses::STRING, "incrbyfloat");
    pub(crate) const HSET: Named = Named::change(EventClasses::HASH, "hset");
    pub(crate) const HDEL: Named = Named::removal(EventClasses::HASH, "hdel");
    pub(crate) const HEXPIRE: Named = Named::change(EventClasses::HASH, "hexpire");
    pub(crate) const HEXPIRED: Named = Named::removal(EventClasses::HASH, "hexpired");
    pub(crate) const HPERSIST: Named = Named::change(EventClasses::HASH, "hpersist");
    pub(crate) const LPUSH: Named = Named::change(EventClasses::LIST, "lpush");
    pub(crate) const RPUSH: Named = Named::change(EventClasses::LIST, "rpush");
    pub(crate) const LPOP: Named = Named::removal(EventClasses::LIST, "lpop");
    pub(crate) const RPOP: Named = Named::removal(EventClasses::LIST, "rpop");
    pub(crate) const LTRIM: Named = Named::removal(EventClasses::LIST, "ltrim");
    pub(crate) const SADD: Named = Named::change(EventClasses::SET, "sadd");
    pub(crate) const SREM: Named = Named::removal(EventClasses::SET, "srem");
    pub(crate) const XDEL: Named = Named::change(EventClasses::STREAM, "xdel");
    pub(crate) const XTRIM: Named = Named::change(EventClasses::STREAM, "xtrim");
    pub(crate) const XGROUP_CREATECONSUMER: Named =
        Named::change(EventClasses::STREAM, "xgroup-createconsumer");
    /// A change that has no name in Redis.
    const SILENT: Named = Named::change(EventClasses::UNNAMED, "");
    pub(crate) const ZINCR: Named = Named::change(EventClasses::ZSET, "zincr");
    pub(crate) const ZPOPMIN: Named = Named::removal(EventClasses::ZSET, "zpopmin");
    pub(crate) const ZPOPMAX: Named = Named::removal(EventClasses::ZSET, "zpopmax");

    /// Returns a command's default event. Handlers whose event depends on their arguments override
    /// it with [`WriteContext::name_changes`].
    ///
    /// [`WriteContext::name_changes`]: crate::keyspace::WriteContext::name_changes
    pub(super) fn of(command: CommandId) -> Named {
        use CommandId as Id;
        use EventClasses as Class;
        match command {
            Id::Set
            | Id::GetSet
            | Id::SetNx
            | Id::SetEx
            | Id::PSetEx
            | Id::MSet
            | Id::MSetNx
            | Id::MSetEx
            | Id::BitOp => Named::change(Class::STRING, "set"),
            Id::Append => Named::change(Class::STRING, "append"),
            Id::Incr | Id::Decr | Id::IncrBy | Id::DecrBy | Id::IncrEx => {
                Named::change(Class::STRING, "incrby")
            }
            Id::IncrByFloat => Named::INCRBYFLOAT,
            Id::SetRange => Named::change(Class::STRING, "setrange"),
            Id::SetBit | Id::BitField => Named::change(Class::STRING, "setbit"),
            Id::PfAdd | Id::PfMerge | Id::PfDebug => Named::change(Class::STRING, "pfadd"),
            Id::Restore | Id::RestoreAsking => Named::change(Class::GENERIC, "restore"),
            Id::InternalArtifact => Named::change(Class::GENERIC, "seal"),
            Id::DbMerge => Named::change(Class::GENERIC, "merge"),
            Id::Copy => Named::change(Class::GENERIC, "copy_to"),
            Id::Sort => Named::change(Class::LIST, "sortstore"),
            Id::LPush | Id::LPushX => Named::LPUSH,
            Id::RPush | Id::RPushX => Named::RPUSH,
            Id::LPop => Named::LPOP,
            Id::RPop => Named::RPOP,
            Id::LSet => Named::change(Class::LIST, "lset"),
            Id::LInsert => Named::change(Class::LIST, "linsert"),
            Id::LRem => Named::removal(Class::LIST, "lrem"),
            Id::LTrim => Named::LTRIM,
            Id::SAdd => Named::SADD,
            Id::SRem => Named::SREM,
            Id::SPop => Named::removal(Class::SET, "spop"),
            Id::SInterStore => Named::change(Class::SET, "sinterstore"),
            Id::SUnionStore => Named::change(Class::SET, "sunionstore"),
            Id::SDiffStore => Named::change(Class::SET, "sdiffstore"),
            Id::HSet | Id::HMSet | Id::HSetNx | Id::HSetEx => Named::HSET,
            Id::HIncrBy => Named::change(Class::HASH, "hincrby"),
            Id::HIncrByFloat => Named::change(Class::HASH, "hincrbyfloat"),
            Id::HDel | Id::HGetDel => Named::HDEL,
            Id::HExpire | Id::HPExpire | Id::HExpireAt | Id::HPExpireAt | Id::HGetEx => {
                Named::HEXPIRE
            }
            Id::HPersist => Named::HPERSIST,
            Id::ZAdd | Id::GeoAdd => Named::change(Class::ZSET, "zadd"),
            Id::ZIncrBy => Named::ZINCR,
            Id::ZRem => Named::removal(Class::ZSET, "zrem"),
            Id::ZRemRangeByRank => Named::removal(Class::ZSET, "zremrangebyrank"),
            Id::ZRemRangeByScore => Named::removal(Class::ZSET, "zremrangebyscore"),
            Id::ZRemRangeByLex => Named::removal(Class::ZSET, "zremrangebylex"),
            Id::ZPopMin => Named::ZPOPMIN,
            Id::ZPopMax => Named::ZPOPMAX,
            Id::ZRangeStore => Named::change(Class::ZSET, "zrangestore"),
            Id::ZUnionStore => Named::change(Class::ZSET, "zunionstore"),
            Id::ZInterStore => Named::change(Class::ZSET, "zinterstore"),
            Id::ZDiffStore => Named::change(Class::ZSET, "zdiffstore"),
            Id::GeoSearchStore => Named::change(Class::ZSET, "geosearchstore"),
            Id::GeoRadius | Id::GeoRadiusByMember => Named::change(Class::ZSET, "georadiusstore"),
            Id::XAdd => Named::change(Class::STREAM, "xadd"),
            Id::XDel => Named::XDEL,
            Id::XTrim => Named::XTRIM,
            Id::XSetId => Named::change(Class::STREAM, "xsetid"),
            Id::XGroupCreate => Named::change(Class::STREAM, "xgroup-create"),
            Id::XGroupSetId => Named::change(Class::STREAM, "xgroup-setid"),
            Id::XGroupDestroy => Named::change(Class::STREAM, "xgroup-destroy"),
            Id::XGroupCreateConsumer => Named::XGROUP_CREATECONSUMER,
            Id::XGroupDelConsumer => Named::change(Class::STREAM, "xgroup-delconsumer"),
            Id::JsonSet | Id::JsonMSet => Named::change(Class::MODULE, "json.set"),
            Id::JsonMerge => Named::change(Class::MODULE, "json.merge"),
            Id::JsonClear => Named::change(Class::MODULE, "json.clear"),
            Id::JsonToggle => Named::change(Class::MODULE, "json.toggle"),
            Id::JsonNumIncrBy => Named::change(Class::MODULE, "json.numincrby"),
            Id::JsonNumMultBy => Named::change(Class::MODULE, "json.nummultby"),
            Id::JsonNumPowBy => Named::change(Class::MODULE, "json.numpowby"),
            Id::JsonStrAppend => Named::change(Class::MODULE, "json.strappend"),
            Id::JsonArrAppend => Named::change(Class::MODULE, "json.arrappend"),
            Id::JsonArrInsert => Named::change(Class::MODULE, "json.arrinsert"),
            Id::JsonArrPop => Named::change(Class::MODULE, "json.arrpop"),
            Id::JsonArrTrim => Named::change(Class::MODULE, "json.arrtrim"),
            Id::JsonDel | Id::JsonForget => Named::change(Class::MODULE, "json.del"),
            Id::VAdd => Named::change(Class::MODULE, "vadd"),
            Id::VRem => Named::change(Class::MODULE, "vrem"),
            Id::VSetAttr => Named::change(Class::MODULE, "vsetattr"),
            Id::FtSugAdd => Named::change(Class::MODULE, "ft.sugadd"),
            Id::FtSugDel => Named::change(Class::MODULE, "ft.sugdel"),
            // Handlers that delete entries emit their own events.
            Id::XReadGroup
            | Id::XAck
            | Id::XClaim
            | Id::XAutoClaim
            | Id::XAckDel
            | Id::XDelEx
            | Id::XNack
            | Id::XCfgSet => Named::SILENT,
            Id::InternalEvict => Named::EVICTED,
            _ => Named::DEL,
        }
    }
}
