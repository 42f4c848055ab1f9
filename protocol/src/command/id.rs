//! Command ids, which replicated operations carry instead of names.

macro_rules! command_ids {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// A command or subcommand.
        ///
        /// The numbers are persisted in logs and exchanged between releases, so they are never
        /// changed or reused. They are always encoded in two bytes ([`op`](crate::op)). Ranges: 1
        /// strings, 30 bitmaps, 50 HyperLogLog, 100 keys, 200 hashes, 240 lists, 280 sets, 320
        /// sorted sets, 360 geo, 400 transactions, 430 scripts, 470 pub/sub, 500 connection, 600
        /// server, 700 Cairn-specific, 750 streams, 800 Redis Cluster, 870 vector sets, 900 JSON,
        /// 940 search, 65280 (0xff00) internal operations.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum CommandId {
            $($(#[$doc])* $name = $number,)*
        }

        impl CommandId {
            /// Every command, in declaration order.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the command with this number, if this build knows it.
            #[must_use]
            #[inline]
            pub const fn from_u16(number: u16) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

command_ids! {
    /// `GET`
    Get = 1,
    /// `SET`
    Set = 2,
    /// `GETDEL`
    GetDel = 3,
    /// `GETEX`
    GetEx = 4,
    /// `GETSET`
    GetSet = 5,
    /// `SETNX`
    SetNx = 6,
    /// `SETEX`
    SetEx = 7,
    /// `PSETEX`
    PSetEx = 8,
    /// `MGET`
    MGet = 9,
    /// `MSET`
    MSet = 10,
    /// `MSETNX`
    MSetNx = 11,
    /// `APPEND`
    Append = 12,
    /// `STRLEN`
    StrLen = 13,
    /// `INCR`
    Incr = 14,
    /// `DECR`
    Decr = 15,
    /// `INCRBY`
    IncrBy = 16,
    /// `DECRBY`
    DecrBy = 17,
    /// `INCRBYFLOAT`
    IncrByFloat = 18,
    /// `SETRANGE`
    SetRange = 19,
    /// `GETRANGE`
    GetRange = 20,
    /// `SUBSTR`
    SubStr = 21,
    /// `LCS`
    Lcs = 22,
    /// `DELEX`
    DelEx = 23,
    /// `DELIFEQ`
    DelIfEq = 24,
    /// `DIGEST`
    Digest = 25,
    /// `MSETEX`
    MSetEx = 26,
    /// `INCREX`
    IncrEx = 27,
    /// `SETBIT`
    SetBit = 30,
    /// `GETBIT`
    GetBit = 31,
    /// `BITCOUNT`
    BitCount = 32,
    /// `BITPOS`
    BitPos = 33,
    /// `BITOP`
    BitOp = 34,
    /// `BITFIELD`
    BitField = 35,
    /// `BITFIELD_RO`
    BitFieldRo = 36,
    /// `PFADD`
    PfAdd = 50,
    /// `PFCOUNT`
    PfCount = 51,
    /// `PFMERGE`
    PfMerge = 52,
    /// `PFDEBUG`
    PfDebug = 53,
    /// `PFSELFTEST`
    PfSelfTest = 54,
    /// `DEL`
    Del = 100,
    /// `UNLINK`
    Unlink = 101,
    /// `EXISTS`
    Exists = 102,
    /// `TYPE`
    Type = 103,
    /// `TTL`
    Ttl = 104,
    /// `PTTL`
    PTtl = 105,
    /// `EXPIRE`
    Expire = 106,
    /// `PEXPIRE`
    PExpire = 107,
    /// `EXPIREAT`
    ExpireAt = 108,
    /// `PEXPIREAT`
    PExpireAt = 109,
    /// `EXPIRETIME`
    ExpireTime = 110,
    /// `PEXPIRETIME`
    PExpireTime = 111,
    /// `PERSIST`
    Persist = 112,
    /// `RENAME`
    Rename = 113,
    /// `RENAMENX`
    RenameNx = 114,
    /// `COPY`
    Copy = 115,
    /// `TOUCH`
    Touch = 116,
    /// `KEYS`
    Keys = 117,
    /// `SCAN`
    Scan = 118,
    /// `RANDOMKEY`
    RandomKey = 119,
    /// `DBSIZE`
    DbSize = 120,
    /// `FLUSHDB`
    FlushDb = 121,
    /// `FLUSHALL`
    FlushAll = 122,
    /// `SELECT`
    Select = 123,
    /// `SWAPDB`
    SwapDb = 124,
    /// `MOVE`
    Move = 125,
    /// `OBJECT`
    Object = 126,
    /// `OBJECT ENCODING`
    ObjectEncoding = 127,
    /// `OBJECT FREQ`
    ObjectFreq = 128,
    /// `OBJECT HELP`
    ObjectHelp = 129,
    /// `OBJECT IDLETIME`
    ObjectIdleTime = 130,
    /// `OBJECT REFCOUNT`
    ObjectRefCount = 131,
    /// `WAIT`
    Wait = 132,
    /// `WAITAOF`
    WaitAof = 133,
    /// `DUMP`
    Dump = 140,
    /// `RESTORE`
    Restore = 141,
    /// `MIGRATE`
    Migrate = 142,
    /// `RESTORE-ASKING`
    RestoreAsking = 143,
    /// `HSET`
    HSet = 200,
    /// `HSETNX`
    HSetNx = 201,
    /// `HGET`
    HGet = 202,
    /// `HMGET`
    HMGet = 203,
    /// `HMSET`
    HMSet = 204,
    /// `HGETALL`
    HGetAll = 205,
    /// `HDEL`
    HDel = 206,
    /// `HLEN`
    HLen = 207,
    /// `HEXISTS`
    HExists = 208,
    /// `HKEYS`
    HKeys = 209,
    /// `HVALS`
    HVals = 210,
    /// `HINCRBY`
    HIncrBy = 211,
    /// `HINCRBYFLOAT`
    HIncrByFloat = 212,
    /// `HSTRLEN`
    HStrLen = 213,
    /// `HSCAN`
    HScan = 214,
    /// `HRANDFIELD`
    HRandField = 215,
    /// `HEXPIRE`
    HExpire = 216,
    /// `HPEXPIRE`
    HPExpire = 217,
    /// `HEXPIREAT`
    HExpireAt = 218,
    /// `HPEXPIREAT`
    HPExpireAt = 219,
    /// `HTTL`
    HTtl = 220,
    /// `HPTTL`
    HPTtl = 221,
    /// `HEXPIRETIME`
    HExpireTime = 222,
    /// `HPEXPIRETIME`
    HPExpireTime = 223,
    /// `HPERSIST`
    HPersist = 224,
    /// `HGETEX`
    HGetEx = 225,
    /// `HSETEX`
    HSetEx = 226,
    /// `HGETDEL`
    HGetDel = 227,
    /// `LPUSH`
    LPush = 240,
    /// `RPUSH`
    RPush = 241,
    /// `LPUSHX`
    LPushX = 242,
    /// `RPUSHX`
    RPushX = 243,
    /// `LPOP`
    LPop = 244,
    /// `RPOP`
    RPop = 245,
    /// `LMPOP`
    LMPop = 246,
    /// `LLEN`
    LLen = 247,
    /// `LINDEX`
    LIndex = 248,
    /// `LSET`
    LSet = 249,
    /// `LRANGE`
    LRange = 250,
    /// `LTRIM`
    LTrim = 251,
    /// `LINSERT`
    LInsert = 252,
    /// `LREM`
    LRem = 253,
    /// `LPOS`
    LPos = 254,
    /// `LMOVE`
    LMove = 255,
    /// `RPOPLPUSH`
    RPopLPush = 256,
    /// `BLPOP`
    BLPop = 257,
    /// `BRPOP`
    BRPop = 258,
    /// `BLMOVE`
    BLMove = 259,
    /// `BRPOPLPUSH`
    BRPopLPush = 260,
    /// `BLMPOP`
    BLMPop = 261,
    /// `LMOVEM`
    LMoveM = 262,
    /// `BLMOVEM`
    BLMoveM = 263,
    /// `SADD`
    SAdd = 280,
    /// `SREM`
    SRem = 281,
    /// `SISMEMBER`
    SIsMember = 282,
    /// `SMISMEMBER`
    SMIsMember = 283,
    /// `SCARD`
    SCard = 284,
    /// `SMEMBERS`
    SMembers = 285,
    /// `SPOP`
    SPop = 286,
    /// `SRANDMEMBER`
    SRandMember = 287,
    /// `SMOVE`
    SMove = 288,
    /// `SINTER`
    SInter = 289,
    /// `SINTERCARD`
    SInterCard = 290,
    /// `SINTERSTORE`
    SInterStore = 291,
    /// `SUNION`
    SUnion = 292,
    /// `SUNIONSTORE`
    SUnionStore = 293,
    /// `SDIFF`
    SDiff = 294,
    /// `SDIFFSTORE`
    SDiffStore = 295,
    /// `SSCAN`
    SScan = 296,
    /// `SUNIONCARD`
    SUnionCard = 297,
    /// `SDIFFCARD`
    SDiffCard = 298,
    /// `ZADD`
    ZAdd = 320,
    /// `ZINCRBY`
    ZIncrBy = 321,
    /// `ZREM`
    ZRem = 322,
    /// `ZSCORE`
    ZScore = 323,
    /// `ZMSCORE`
    ZMScore = 324,
    /// `ZCARD`
    ZCard = 325,
    /// `ZCOUNT`
    ZCount = 326,
    /// `ZLEXCOUNT`
    ZLexCount = 327,
    /// `ZRANK`
    ZRank = 328,
    /// `ZREVRANK`
    ZRevRank = 329,
    /// `ZRANGE`
    ZRange = 330,
    /// `ZRANGESTORE`
    ZRangeStore = 331,
    /// `ZREVRANGE`
    ZRevRange = 332,
    /// `ZRANGEBYSCORE`
    ZRangeByScore = 333,
    /// `ZREVRANGEBYSCORE`
    ZRevRangeByScore = 334,
    /// `ZRANGEBYLEX`
    ZRangeByLex = 335,
    /// `ZREVRANGEBYLEX`
    ZRevRangeByLex = 336,
    /// `ZREMRANGEBYRANK`
    ZRemRangeByRank = 337,
    /// `ZREMRANGEBYSCORE`
    ZRemRangeByScore = 338,
    /// `ZREMRANGEBYLEX`
    ZRemRangeByLex = 339,
    /// `ZPOPMIN`
    ZPopMin = 340,
    /// `ZPOPMAX`
    ZPopMax = 341,
    /// `ZMPOP`
    ZMPop = 342,
    /// `ZUNION`
    ZUnion = 343,
    /// `ZINTER`
    ZInter = 344,
    /// `ZDIFF`
    ZDiff = 345,
    /// `ZUNIONSTORE`
    ZUnionStore = 346,
    /// `ZINTERSTORE`
    ZInterStore = 347,
    /// `ZDIFFSTORE`
    ZDiffStore = 348,
    /// `ZINTERCARD`
    ZInterCard = 349,
    /// `ZRANDMEMBER`
    ZRandMember = 350,
    /// `ZSCAN`
    ZScan = 351,
    /// `BZPOPMIN`
    BZPopMin = 352,
    /// `BZPOPMAX`
    BZPopMax = 353,
    /// `BZMPOP`
    BZMPop = 354,
    /// `GEOADD`
    GeoAdd = 360,
    /// `GEODIST`
    GeoDist = 361,
    /// `GEOHASH`
    GeoHash = 362,
    /// `GEOPOS`
    GeoPos = 363,
    /// `GEOSEARCH`
    GeoSearch = 364,
    /// `GEOSEARCHSTORE`
    GeoSearchStore = 365,
    /// `GEORADIUS`
    GeoRadius = 366,
    /// `GEORADIUS_RO`
    GeoRadiusRo = 367,
    /// `GEORADIUSBYMEMBER`
    GeoRadiusByMember = 368,
    /// `GEORADIUSBYMEMBER_RO`
    GeoRadiusByMemberRo = 369,
    /// `MULTI`
    Multi = 400,
    /// `EXEC`
    Exec = 401,
    /// `DISCARD`
    Discard = 402,
    /// `WATCH`
    Watch = 403,
    /// `UNWATCH`
    Unwatch = 404,
    /// `SORT`
    Sort = 405,
    /// `SORT_RO`
    SortRo = 406,
    /// `EVAL`
    Eval = 430,
    /// `EVALSHA`
    EvalSha = 431,
    /// `EVAL_RO`
    EvalRo = 432,
    /// `EVALSHA_RO`
    EvalShaRo = 433,
    /// `FCALL`
    FCall = 434,
    /// `FCALL_RO`
    FCallRo = 435,
    /// `SCRIPT`
    Script = 440,
    /// `SCRIPT DEBUG`
    ScriptDebug = 441,
    /// `SCRIPT EXISTS`
    ScriptExists = 442,
    /// `SCRIPT FLUSH`
    ScriptFlush = 443,
    /// `SCRIPT HELP`
    ScriptHelp = 444,
    /// `SCRIPT KILL`
    ScriptKill = 445,
    /// `SCRIPT LOAD`
    ScriptLoad = 446,
    /// `FUNCTION`
    Function = 450,
    /// `FUNCTION DELETE`
    FunctionDelete = 451,
    /// `FUNCTION DUMP`
    FunctionDump = 452,
    /// `FUNCTION FLUSH`
    FunctionFlush = 453,
    /// `FUNCTION HELP`
    FunctionHelp = 454,
    /// `FUNCTION KILL`
    FunctionKill = 455,
    /// `FUNCTION LIST`
    FunctionList = 456,
    /// `FUNCTION LOAD`
    FunctionLoad = 457,
    /// `FUNCTION RESTORE`
    FunctionRestore = 458,
    /// `FUNCTION STATS`
    FunctionStats = 459,
    /// `SUBSCRIBE`
    Subscribe = 470,
    /// `UNSUBSCRIBE`
    Unsubscribe = 471,
    /// `PSUBSCRIBE`
    PSubscribe = 472,
    /// `PUNSUBSCRIBE`
    PUnsubscribe = 473,
    /// `PUBLISH`
    Publish = 474,
    /// `PUBSUB`
    PubSub = 475,
    /// `PUBSUB CHANNELS`
    PubSubChannels = 476,
    /// `PUBSUB NUMSUB`
    PubSubNumSub = 477,
    /// `PUBSUB NUMPAT`
    PubSubNumPat = 478,
    /// `PUBSUB SHARDCHANNELS`
    PubSubShardChannels = 479,
    /// `PUBSUB SHARDNUMSUB`
    PubSubShardNumSub = 480,
    /// `PUBSUB HELP`
    PubSubHelp = 481,
    /// `SSUBSCRIBE`
    SSubscribe = 482,
    /// `SUNSUBSCRIBE`
    SUnsubscribe = 483,
    /// `SPUBLISH`
    SPublish = 484,
    /// `HELLO`
    Hello = 500,
    /// `AUTH`
    Auth = 501,
    /// `CLIENT`
    Client = 502,
    /// `CLIENT ID`
    ClientId = 503,
    /// `CLIENT INFO`
    ClientInfo = 504,
    /// `CLIENT LIST`
    ClientList = 505,
    /// `CLIENT GETNAME`
    ClientGetName = 506,
    /// `CLIENT SETNAME`
    ClientSetName = 507,
    /// `CLIENT SETINFO`
    ClientSetInfo = 508,
    /// `CLIENT KILL`
    ClientKill = 509,
    /// `CLIENT NO-EVICT`
    ClientNoEvict = 510,
    /// `CLIENT NO-TOUCH`
    ClientNoTouch = 511,
    /// `CLIENT REPLY`
    ClientReply = 512,
    /// `CLIENT HELP`
    ClientHelp = 513,
    /// `PING`
    Ping = 514,
    /// `ECHO`
    Echo = 515,
    /// `QUIT`
    Quit = 516,
    /// `RESET`
    Reset = 517,
    /// `CLIENT UNBLOCK`
    ClientUnblock = 560,
    /// `MONITOR`
    Monitor = 570,
    /// `CLIENT TRACKING`
    ClientTracking = 571,
    /// `CLIENT CACHING`
    ClientCaching = 572,
    /// `CLIENT TRACKINGINFO`
    ClientTrackingInfo = 573,
    /// `CLIENT GETREDIR`
    ClientGetRedir = 574,
    /// `CLIENT PAUSE`
    ClientPause = 575,
    /// `CLIENT UNPAUSE`
    ClientUnpause = 576,
    /// `CLIENT CAPA`
    ClientCapa = 580,
    /// `CLIENT MAINT_NOTIFICATIONS`
    ClientMaintNotifications = 581,
    /// `COMMAND`
    Command = 600,
    /// `COMMAND COUNT`
    CommandCount = 601,
    /// `COMMAND DOCS`
    CommandDocs = 602,
    /// `COMMAND GETKEYS`
    CommandGetKeys = 603,
    /// `COMMAND GETKEYSANDFLAGS`
    CommandGetKeysAndFlags = 604,
    /// `COMMAND INFO`
    CommandInfo = 605,
    /// `COMMAND LIST`
    CommandList = 606,
    /// `COMMAND HELP`
    CommandHelp = 607,
    /// `CONFIG`
    Config = 608,
    /// `CONFIG GET`
    ConfigGet = 609,
    /// `CONFIG SET`
    ConfigSet = 610,
    /// `CONFIG RESETSTAT`
    ConfigResetStat = 611,
    /// `CONFIG REWRITE`
    ConfigRewrite = 612,
    /// `CONFIG HELP`
    ConfigHelp = 613,
    /// `INFO`
    Info = 614,
    /// `TIME`
    Time = 615,
    /// `SHUTDOWN`
    Shutdown = 616,
    /// `SLOWLOG`
    SlowLog = 617,
    /// `SLOWLOG GET`
    SlowLogGet = 618,
    /// `SLOWLOG LEN`
    SlowLogLen = 619,
    /// `SLOWLOG RESET`
    SlowLogReset = 620,
    /// `SLOWLOG HELP`
    SlowLogHelp = 621,
    /// `DEBUG`
    Debug = 622,
    /// `MEMORY`
    Memory = 623,
    /// `MEMORY USAGE`
    MemoryUsage = 624,
    /// `MEMORY HELP`
    MemoryHelp = 625,
    /// `ROLE`
    Role = 626,
    /// `READONLY`
    ReadOnly = 627,
    /// `READWRITE`
    ReadWrite = 628,
    /// `LASTSAVE`
    LastSave = 629,
    /// `LOLWUT`
    LolWut = 630,
    /// `SAVE`
    Save = 631,
    /// `BGSAVE`
    BgSave = 632,
    /// `BGREWRITEAOF`
    BgRewriteAof = 633,
    /// `REPLICAOF`
    ReplicaOf = 634,
    /// `SLAVEOF`
    SlaveOf = 635,
    /// `FAILOVER`
    Failover = 636,
    /// `SYNC`
    Sync = 637,
    /// `PSYNC`
    PSync = 638,
    /// `REPLCONF`
    ReplConf = 639,
    /// `ACL`
    Acl = 640,
    /// `ACL CAT`
    AclCat = 641,
    /// `ACL DELUSER`
    AclDelUser = 642,
    /// `ACL DRYRUN`
    AclDryRun = 643,
    /// `ACL GENPASS`
    AclGenPass = 644,
    /// `ACL GETUSER`
    AclGetUser = 645,
    /// `ACL HELP`
    AclHelp = 646,
    /// `ACL LIST`
    AclList = 647,
    /// `ACL LOAD`
    AclLoad = 648,
    /// `ACL LOG`
    AclLog = 649,
    /// `ACL SAVE`
    AclSave = 650,
    /// `ACL SETUSER`
    AclSetUser = 651,
    /// `ACL USERS`
    AclUsers = 652,
    /// `ACL WHOAMI`
    AclWhoAmI = 653,
    /// `LATENCY`
    Latency = 660,
    /// `LATENCY DOCTOR`
    LatencyDoctor = 661,
    /// `LATENCY GRAPH`
    LatencyGraph = 662,
    /// `LATENCY HELP`
    LatencyHelp = 663,
    /// `LATENCY HISTOGRAM`
    LatencyHistogram = 664,
    /// `LATENCY HISTORY`
    LatencyHistory = 665,
    /// `LATENCY LATEST`
    LatencyLatest = 666,
    /// `LATENCY RESET`
    LatencyReset = 667,
    /// `MODULE`
    Module = 670,
    /// `MODULE HELP`
    ModuleHelp = 671,
    /// `MODULE LIST`
    ModuleList = 672,
    /// `MODULE LOAD`
    ModuleLoad = 673,
    /// `MODULE LOADEX`
    ModuleLoadEx = 674,
    /// `MODULE UNLOAD`
    ModuleUnload = 675,
    /// `MEMORY DOCTOR`
    MemoryDoctor = 680,
    /// `MEMORY MALLOC-STATS`
    MemoryMallocStats = 681,
    /// `MEMORY PURGE`
    MemoryPurge = 682,
    /// `MEMORY STATS`
    MemoryStats = 683,
    /// `COMMANDLOG`
    CommandLog = 690,
    /// `COMMANDLOG GET`
    CommandLogGet = 691,
    /// `COMMANDLOG LEN`
    CommandLogLen = 692,
    /// `COMMANDLOG RESET`
    CommandLogReset = 693,
    /// `COMMANDLOG HELP`
    CommandLogHelp = 694,
    /// `HOTKEYS`
    HotKeys = 695,
    /// `HOTKEYS START`
    HotKeysStart = 696,
    /// `HOTKEYS STOP`
    HotKeysStop = 697,
    /// `HOTKEYS GET`
    HotKeysGet = 698,
    /// `HOTKEYS RESET`
    HotKeysReset = 699,
    /// `CAIRN.SNAPSHOT`
    Snapshot = 700,
    /// `CAIRN.SNAPSHOT CREATE`
    SnapshotCreate = 701,
    /// `CAIRN.SNAPSHOT DROP`
    SnapshotDrop = 702,
    /// `CAIRN.SNAPSHOT ROLLBACK`
    SnapshotRollback = 703,
    /// `CAIRN.SNAPSHOT LIST`
    SnapshotList = 704,
    /// `CAIRN.SNAPSHOT INFO`
    SnapshotInfo = 705,
    /// `CAIRN.SNAPSHOT HELP`
    SnapshotHelp = 706,
    /// `XADD`
    XAdd = 750,
    /// `XLEN`
    XLen = 751,
    /// `XRANGE`
    XRange = 752,
    /// `XREVRANGE`
    XRevRange = 753,
    /// `XDEL`
    XDel = 754,
    /// `XTRIM`
    XTrim = 755,
    /// `XREAD`
    XRead = 756,
    /// `XREADGROUP`
    XReadGroup = 757,
    /// `XACK`
    XAck = 758,
    /// `XPENDING`
    XPending = 759,
    /// `XCLAIM`
    XClaim = 760,
    /// `XAUTOCLAIM`
    XAutoClaim = 761,
    /// `XSETID`
    XSetId = 762,
    /// `XGROUP`
    XGroup = 763,
    /// `XGROUP CREATE`
    XGroupCreate = 764,
    /// `XGROUP SETID`
    XGroupSetId = 765,
    /// `XGROUP DESTROY`
    XGroupDestroy = 766,
    /// `XGROUP CREATECONSUMER`
    XGroupCreateConsumer = 767,
    /// `XGROUP DELCONSUMER`
    XGroupDelConsumer = 768,
    /// `XGROUP HELP`
    XGroupHelp = 769,
    /// `XINFO`
    XInfo = 770,
    /// `XINFO STREAM`
    XInfoStream = 771,
    /// `XINFO GROUPS`
    XInfoGroups = 772,
    /// `XINFO CONSUMERS`
    XInfoConsumers = 773,
    /// `XINFO HELP`
    XInfoHelp = 774,
    /// `XACKDEL`
    XAckDel = 775,
    /// `XDELEX`
    XDelEx = 776,
    /// `XNACK`
    XNack = 777,
    /// `XCFGSET`
    XCfgSet = 778,
    /// `ASKING`
    Asking = 800,
    /// `CLUSTER`
    Cluster = 801,
    /// `CLUSTER ADDSLOTS`
    ClusterAddSlots = 802,
    /// `CLUSTER ADDSLOTSRANGE`
    ClusterAddSlotsRange = 803,
    /// `CLUSTER BUMPEPOCH`
    ClusterBumpEpoch = 804,
    /// `CLUSTER COUNT-FAILURE-REPORTS`
    ClusterCountFailureReports = 805,
    /// `CLUSTER COUNTKEYSINSLOT`
    ClusterCountKeysInSlot = 806,
    /// `CLUSTER DELSLOTS`
    ClusterDelSlots = 807,
    /// `CLUSTER DELSLOTSRANGE`
    ClusterDelSlotsRange = 808,
    /// `CLUSTER FAILOVER`
    ClusterFailover = 809,
    /// `CLUSTER FLUSHSLOTS`
    ClusterFlushSlots = 810,
    /// `CLUSTER FORGET`
    ClusterForget = 811,
    /// `CLUSTER GETKEYSINSLOT`
    ClusterGetKeysInSlot = 812,
    /// `CLUSTER HELP`
    ClusterHelp = 813,
    /// `CLUSTER INFO`
    ClusterInfo = 814,
    /// `CLUSTER KEYSLOT`
    ClusterKeySlot = 815,
    /// `CLUSTER LINKS`
    ClusterLinks = 816,
    /// `CLUSTER MEET`
    ClusterMeet = 817,
    /// `CLUSTER MYID`
    ClusterMyId = 818,
    /// `CLUSTER MYSHARDID`
    ClusterMyShardId = 819,
    /// `CLUSTER NODES`
    ClusterNodes = 820,
    /// `CLUSTER REPLICAS`
    ClusterReplicas = 821,
    /// `CLUSTER REPLICATE`
    ClusterReplicate = 822,
    /// `CLUSTER RESET`
    ClusterReset = 823,
    /// `CLUSTER SAVECONFIG`
    ClusterSaveConfig = 824,
    /// `CLUSTER SET-CONFIG-EPOCH`
    ClusterSetConfigEpoch = 825,
    /// `CLUSTER SETSLOT`
    ClusterSetSlot = 826,
    /// `CLUSTER SHARDS`
    ClusterShards = 827,
    /// `CLUSTER SLAVES`
    ClusterSlaves = 828,
    /// `CLUSTER SLOTS`
    ClusterSlots = 829,
    /// `CLUSTER SLOT-STATS`
    ClusterSlotStats = 840,
    /// `HOTKEYS HELP`
    HotKeysHelp = 841,
    /// `CLUSTERSCAN`
    ClusterScan = 842,
    /// `CAIRN.RAFT`
    Raft = 710,
    /// `CAIRN.RAFT STATUS`
    RaftStatus = 711,
    /// `CAIRN.RAFT HELP`
    RaftHelp = 712,
    /// `CAIRN.RAFT REMOVE`
    RaftRemove = 713,
    /// `CAIRN.CLUSTER`
    Layout = 730,
    /// `CAIRN.CLUSTER STATUS`
    LayoutStatus = 731,
    /// `CAIRN.CLUSTER SHARDS`
    LayoutShards = 732,
    /// `CAIRN.CLUSTER REPLICAS`
    LayoutReplicas = 733,
    /// `CAIRN.CLUSTER DRAIN`
    LayoutDrain = 734,
    /// `CAIRN.CLUSTER UNDRAIN`
    LayoutUndrain = 735,
    /// `CAIRN.CLUSTER MOVE`
    LayoutMove = 736,
    /// `CAIRN.CLUSTER HELP`
    LayoutHelp = 737,
    /// `CAIRN.CLUSTER DISCARD`
    LayoutDiscard = 738,
    /// `CAIRN.CLUSTER SHARD-DB`
    LayoutShardDb = 739,
    /// `CAIRN.CLUSTER UNSHARD-DB`
    LayoutUnshardDb = 727,
    /// `CAIRN.CLUSTER GROUP`
    LayoutGroup = 728,
    /// `CAIRN.CLUSTER ACCEPT-COPIES`
    LayoutAcceptCopies = 729,
    /// `CAIRN.BACKUP`
    Backup = 720,
    /// `CAIRN.BACKUP BEGIN`
    BackupBegin = 721,
    /// `CAIRN.BACKUP NEXT`
    BackupNext = 722,
    /// `CAIRN.BACKUP END`
    BackupEnd = 723,
    /// `CAIRN.BACKUP HELP`
    BackupHelp = 724,
    /// `CAIRN.BACKUP CALL`
    BackupCall = 725,
    /// `CAIRN.BACKUP FORGET`
    BackupForget = 726,
    /// `CAIRN.ERASE`
    Erase = 790,
    /// `CAIRN.ERASE HOLDERS`
    EraseHolders = 791,
    /// `CAIRN.ERASE WIPE`
    EraseWipe = 792,
    /// `CAIRN.ERASE HELP`
    EraseHelp = 793,
    /// `CAIRN.DELPREFIX`
    DelPrefix = 794,
    /// `CAIRN.MAP`
    Map = 740,
    /// `CAIRN.CREATE`
    ArtifactCreate = 741,
    /// `CAIRN.WRITE`
    ArtifactWrite = 742,
    /// `CAIRN.SEAL`
    ArtifactSeal = 743,
    /// `CAIRN.ADOPT`
    ArtifactAdopt = 744,
    /// `CAIRN.READ`
    ArtifactRead = 745,
    /// `CAIRN.STAT`
    ArtifactStat = 746,
    /// `CAIRN.GATHER`
    Gather = 748,
    /// `CAIRN.SCATTER`
    Scatter = 749,
    /// `CAIRN.ONCE`
    Once = 969,
    /// `CAIRN.IN`
    In = 970,
    /// `CAIRN.DB`
    Db = 971,
    /// `CAIRN.DB SNAPSHOT`
    DbSnapshot = 972,
    /// `CAIRN.DB SNAPSHOTS`
    DbSnapshots = 973,
    /// `CAIRN.DB NUMBER`
    DbNumber = 974,
    /// `CAIRN.DB DROP`
    DbDrop = 975,
    /// `CAIRN.DB ROLLBACK`
    DbRollback = 976,
    /// `CAIRN.DB BRANCH`
    DbBranch = 977,
    /// `CAIRN.DB ADOPT`
    DbAdopt = 978,
    /// `CAIRN.DB DIFF`
    DbDiff = 979,
    /// `CAIRN.DB SET`
    DbSet = 980,
    /// `CAIRN.DB INFO`
    DbInfo = 981,
    /// `CAIRN.DB FORGET`
    DbForget = 982,
    /// `CAIRN.DB LIST`
    DbList = 983,
    /// `CAIRN.DB HELP`
    DbHelp = 984,
    /// `CAIRN.DB MERGE`
    DbMerge = 985,
    /// `CAIRN.DB CHANGES`
    DbChanges = 986,
    /// `CAIRN.DB DEFAULT`
    DbDefault = 987,
    /// `CAIRN.DB DEFAULTS`
    DbDefaults = 988,
    /// `CAIRN.TENANT`
    Tenant = 990,
    /// `CAIRN.TENANT CREATE`
    TenantCreate = 991,
    /// `CAIRN.TENANT SET`
    TenantSet = 992,
    /// `CAIRN.TENANT INFO`
    TenantInfo = 993,
    /// `CAIRN.TENANT LIST`
    TenantList = 994,
    /// `CAIRN.TENANT SUSPEND`
    TenantSuspend = 995,
    /// `CAIRN.TENANT RESUME`
    TenantResume = 996,
    /// `CAIRN.TENANT RENEW`
    TenantRenew = 997,
    /// `CAIRN.TENANT DELETE`
    TenantDelete = 998,
    /// `CAIRN.TENANT HELP`
    TenantHelp = 999,

    /// `JSON.SET`
    JsonSet = 900,
    /// `JSON.GET`
    JsonGet = 901,
    /// `JSON.MGET`
    JsonMGet = 902,
    /// `JSON.MSET`
    JsonMSet = 903,
    /// `JSON.MERGE`
    JsonMerge = 904,
    /// `JSON.DEL`
    JsonDel = 905,
    /// `JSON.FORGET`
    JsonForget = 906,
    /// `JSON.CLEAR`
    JsonClear = 907,
    /// `JSON.TOGGLE`
    JsonToggle = 908,
    /// `JSON.TYPE`
    JsonType = 909,
    /// `JSON.NUMINCRBY`
    JsonNumIncrBy = 910,
    /// `JSON.NUMMULTBY`
    JsonNumMultBy = 911,
    /// `JSON.NUMPOWBY`
    JsonNumPowBy = 912,
    /// `JSON.STRAPPEND`
    JsonStrAppend = 913,
    /// `JSON.STRLEN`
    JsonStrLen = 914,
    /// `JSON.ARRAPPEND`
    JsonArrAppend = 915,
    /// `JSON.ARRINDEX`
    JsonArrIndex = 916,
    /// `JSON.ARRINSERT`
    JsonArrInsert = 917,
    /// `JSON.ARRLEN`
    JsonArrLen = 918,
    /// `JSON.ARRPOP`
    JsonArrPop = 919,
    /// `JSON.ARRTRIM`
    JsonArrTrim = 920,
    /// `JSON.OBJKEYS`
    JsonObjKeys = 921,
    /// `JSON.OBJLEN`
    JsonObjLen = 922,
    /// `JSON.RESP`
    JsonResp = 923,
    /// `JSON.DEBUG`
    JsonDebug = 924,
    /// `JSON.DEBUG MEMORY`
    JsonDebugMemory = 925,
    /// `JSON.DEBUG HELP`
    JsonDebugHelp = 926,

    /// `FT.CREATE`
    FtCreate = 950,
    /// `FT.ALTER`
    FtAlter = 951,
    /// `FT.DROPINDEX`
    FtDropIndex = 952,
    /// `FT._LIST`
    FtList = 953,
    /// `FT.INFO`
    FtInfo = 954,
    /// `FT.ALIASADD`
    FtAliasAdd = 955,
    /// `FT.ALIASUPDATE`
    FtAliasUpdate = 956,
    /// `FT.ALIASDEL`
    FtAliasDel = 957,
    /// `FT.TAGVALS`
    FtTagVals = 958,
    /// `FT.EXPLAIN`
    FtExplain = 959,
    /// `FT.EXPLAINCLI`
    FtExplainCli = 960,
    /// `FT.CONFIG`
    FtConfig = 961,
    /// `FT.SEARCH`
    FtSearch = 962,
    /// `FT.AGGREGATE`
    FtAggregate = 963,
    /// `FT.HYBRID`
    FtHybrid = 964,
    /// `FT.PROFILE`
    FtProfile = 965,
    /// `FT.CURSOR`
    FtCursor = 966,
    /// `FT.ALIASLIST`
    FtAliasList = 967,
    /// `FT.SYNUPDATE`
    FtSynUpdate = 940,
    /// `FT.SYNDUMP`
    FtSynDump = 941,
    /// `FT.SUGADD`
    FtSugAdd = 942,
    /// `FT.SUGDEL`
    FtSugDel = 943,
    /// `FT.SUGGET`
    FtSugGet = 944,
    /// `FT.SUGLEN`
    FtSugLen = 945,

    /// `VADD`
    VAdd = 870,
    /// `VREM`
    VRem = 871,
    /// `VSETATTR`
    VSetAttr = 872,
    /// `VSIM`
    VSim = 873,
    /// `VCARD`
    VCard = 874,
    /// `VDIM`
    VDim = 875,
    /// `VEMB`
    VEmb = 876,
    /// `VGETATTR`
    VGetAttr = 877,
    /// `VINFO`
    VInfo = 878,
    /// `VISMEMBER`
    VIsMember = 879,
    /// `VLINKS`
    VLinks = 880,
    /// `VRANDMEMBER`
    VRandMember = 881,
    /// `VRANGE`
    VRange = 882,

    /// Stores one chunk of a large argument for a later operation. Arguments: `stage-id offset
    /// bytes`.
    InternalStage = 65280,
    /// Deletes expired keys
    InternalReclaim = 65281,
    /// Drops abandoned staged arguments
    InternalDropStages = 65282,
    /// Executes the operations of a transaction atomically
    InternalExec = 65283,
    /// Sets the size thresholds at which values change encoding. Arguments: pairs of
    /// `setting-number value`.
    InternalLimits = 65284,
    /// Sets the shard's memory limit. The argument is the limit in bytes.
    InternalMemory = 65285,
    /// Evicts keys. The first argument says whether only keys with a TTL may be evicted; the rest
    /// are the keys.
    InternalEvict = 65286,
    /// Makes other operations in the same log entry fail with `OOM`. The argument lists their
    /// indexes in the entry.
    InternalDeny = 65287,
    /// Deletes the given keys if they have expired.
    InternalExpire = 65288,
    /// Sets the shard's clock, even backwards. The argument is the Unix time in milliseconds.
    InternalClock = 65289,
    /// Lets data fill the whole memory limit
    InternalFillLimit = 65290,
    /// Runs a script with a user's ACL permissions. Only the script's writes are logged. Arguments:
    /// `user-name encoded-operation`.
    InternalAs = 65291,
    /// Removes a hash's expired fields, earliest first. Arguments: `key max-count`.
    InternalExpireFields = 65292,
    /// Changes which units the shard owns
    InternalUnits = 65293,
    /// Replaces the shard map. The argument is the new map, encoded as text.
    InternalShardMap = 65294,
    /// Executes operations that were staged because they exceed one log record. Must be last in its
    /// entry. Arguments: `stage-id length`.
    InternalLong = 65295,
    /// Adds existing keys to an index. Arguments: `index-name progress key...`, where `progress`
    /// packs the index's identity, the next cursor and the number of keys scanned.
    InternalIndex = 65296,
    /// Runs one shard's part of a search. Never logged. Arguments: `command-id request
    /// argument...`.
    InternalSearch = 65297,
    /// Changes a whole database. The first argument selects the action.
    InternalDatabase = 65298,
    /// Performs one step of attaching an artifact to its key. Arguments: `key descriptor step`.
    InternalArtifact = 65299,
    /// Returns the descriptor of the artifact stored at the given key.
    InternalArtifactOf = 65300,
    /// Switches all later entries to engine version 4
    InternalUpgrade = 65301,
    /// Returns the slots of database 0 that the shard owns
    InternalSlots = 65302,
    /// Marks an earlier operation that no replica could apply as aborted. Arguments: `log-position
    /// reason`.
    InternalVoid = 65303,
    /// Returns the recorded reply of the operation with the same dedup id. If that operation has
    /// not run, prevents it from running later.
    InternalRecall = 65304,
    /// Expires old dedup records, or imports those of another shard
    InternalReceipts = 65305,
    /// Resolves the given database or branch name to its number. Never logged.
    InternalName = 65306,
    /// Changes the database names that hash to one slot. The first argument selects the action.
    InternalNames = 65307,
    /// Creates or deletes a tenant's database family. The first argument selects the action.
    InternalTenant = 65308,
    /// Switches all later entries to engine version 5
    InternalUpgrade5 = 65309,
    /// Imports one piece of a large value, or of its changes, from another shard.
    InternalPatch = 65310,
    /// Makes its transaction a [step](crate::transaction) of a cross-shard transaction.
    InternalStep = 65311,
    /// Stands for the prepared part in a commit step. The argument is the part's effort in elements.
    InternalStoredPart = 65312,
    /// Returns the ids of the shard's prepared transactions. Never logged.
    InternalPrepared = 65313,
    /// Returns a token that differs after any of the given keys has changed. Never logged.
    InternalVersion = 65314,
    /// Serializes the given keys for a command that spans shards.
    InternalExport = 65315,
    /// Stores the result of a command that spans shards. Arguments: `key expiry payload command`.
    InternalImport = 65316,
    /// Performs one step of merging the given index's segments.
    InternalConsolidate = 65317,
    /// Switches all later entries to engine version 6
    InternalUpgrade6 = 65318,
    /// Sets the memory that a prepare step later in the same log entry reserves for its commit.
    InternalReserve = 65319,
    /// Adds an encoded event to the event log.
    InternalEvent = 65320,
    /// Returns the shard's encoded events from a time on. Never logged.
    InternalEvents = 65321,
    /// Returns the shard's part of a SCAN page in a database with key groups. Never logged.
    InternalScanPart = 65322,
    /// Estimates the size of the keys that match the given patterns. Never logged.
    InternalGroupSize = 65323,
    /// Sets and deletes the records of function libraries, as a step of a cluster operation.
    InternalFunctions = 65324,
    /// Wakes a blocked client, without taking anything, if the given operation would find data.
    InternalReady = 65325,
}

impl CommandId {
    /// Returns the command's number, as stored on disk and sent on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }
}
