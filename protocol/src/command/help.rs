//! The HELP text of each container command. It describes only what this server supports.

use super::id::CommandId;
use crate::resp::Writer;

/// Answers HELP of a container, or of DEBUG; any other command has none and answers an empty array.
pub fn answer(container: CommandId, out: &mut Writer<'_>) {
    let lines = container.spec().docs.help;
    let head = format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        container.spec().name.to_ascii_uppercase()
    );
    out.array(if lines.is_empty() { 0 } else { lines.len() + 3 });
    if lines.is_empty() {
        return;
    }
    let tail = ["HELP", "    Prints this help."];
    for line in std::iter::once(head.as_str()).chain(lines.iter().copied()).chain(tail) {
        out.simple(line);
    }
}

pub(super) const ACL: &[&str] = &[
    "CAT [<category>]",
    "    Name all permission categories, or the commands of one.",
    "DELUSER <username> [<username> ...]",
    "    Remove users and disconnect their clients.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Check whether a user may run a command line.",
    "GETUSER <username>",
    "    Describe one user's permissions.",
    "GENPASS [<bits>]",
    "    Return a random password in hexadecimal. The default is 256 bits.",
    "LIST",
    "    Return one line of rules per user.",
    "LOAD",
    "    Replace all users with those in the ACL file.",
    "LOG [<count> | RESET]",
    "    Show or clear the log of denied commands and failed logins.",
    "SAVE",
    "    Write all users to the ACL file.",
    "SETUSER <username> <attribute> [<attribute> ...]",
    "    Apply rules to a new or existing user.",
    "USERS",
    "    Name every user.",
    "WHOAMI",
    "    Name the user that this connection is logged in as.",
];

pub(super) const BACKUP: &[&str] = &[
    "BEGIN",
    "    Hold the data of this moment for this connection, and say what they are.",
    "NEXT",
    "    Return the backup's next bytes; null when all of it was returned.",
    "END",
    "    Let go of the data. `cairn backup` does all this.",
];

pub(super) const CLIENT: &[&str] = &[
    "CACHING (YES|NO)",
    "    Opt the next command in to or out of key tracking.",
    "CAPA <option> [<option> ...]",
    "    Say what the client can do. Options are:",
    "    * REDIRECT",
    "      It follows redirections. There are none: any node takes any command.",
    "GETREDIR",
    "    Tell which client receives this connection's invalidations.",
    "GETNAME",
    "    Read this connection's label.",
    "ID",
    "    Identify this connection by a number.",
    "INFO",
    "    Describe this connection in one line.",
    "KILL <ip:port>",
    "    Disconnect the client at this address.",
    "KILL <option> <value> [<option> <value> [...]]",
    "    Disconnect the clients that match a filter. Filters: ADDR <ip:port>, LADDR",
    "    <ip:port> (<path>:0 for a Unix socket), TYPE (NORMAL|MASTER|REPLICA|PUBSUB),",
    "    USER <username>, ID <id> [<id> ...], IP <ip>, NAME <name>, FLAGS <flags>, DB",
    "    <index>, IDLE <seconds>, LIB-NAME <name>, LIB-VER <version>, CAPA <letters>.",
    "    The prefix NOT- negates one. MAXAGE <seconds> selects older connections.",
    "    SKIPME NO includes the caller.",
    "LIST [options ...]",
    "    Describe each connection in one line. It takes the filters of KILL, with",
    "    SKIPME NO as the default.",
    "UNPAUSE",
    "    End a pause early.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Hold back all commands, or only writes, for a time. <timeout> is in",
    "    milliseconds.",
    "REPLY (ON|OFF|SKIP)",
    "    Turn replies off or on, or skip one.",
    "SETNAME <name>",
    "    Label this connection.",
    "UNBLOCK <clientid> [TIMEOUT|ERROR]",
    "    End another client's blocking command.",
    "SETINFO <option> <value>",
    "    Record the client library's name or version. <option> is LIB-NAME or",
    "    LIB-VER.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
    "         [OPTIN] [OPTOUT] [NOLOOP]",
    "    Turn cache invalidation messages on or off.",
    "TRACKINGINFO",
    "    Show this connection's tracking settings.",
    "MAINT_NOTIFICATIONS (ON|OFF) [MOVING-ENDPOINT-TYPE <type>]",
    "    Be told where to go when this node stops.",
    "NO-EVICT (ON|OFF)",
    "    Exempt this connection from client eviction, or end that.",
    "NO-TOUCH (ON|OFF)",
    "    Stop or resume updates of access metadata by this connection.",
];

pub(super) const COMMAND: &[&str] = &[
    "(no subcommand)",
    "    Describe every command.",
    "COUNT",
    "    Tell how many commands the server has.",
    "LIST",
    "    Name the commands, with an optional filter.",
    "INFO [<command-name> ...]",
    "    Show commands' arity, flags and key positions. The default is every command.",
    "DOCS [<command-name> ...]",
    "    Document commands and their arguments. The default is every command.",
    "GETKEYS <full-command>",
    "    Tell which arguments of a command line are keys.",
    "GETKEYSANDFLAGS <full-command>",
    "    Tell which keys a command line uses, and how.",
];

pub(super) const CONFIG: &[&str] = &[
    "GET <pattern>",
    "    Read the settings that match glob patterns.",
    "SET <directive> <value>",
    "    Change settings at run time.",
    "RESETSTAT",
    "    Zero the counters of INFO.",
    "REWRITE",
    "    Save the current settings for the next start.",
];

pub(super) const DEBUG: &[&str] = &[
    "DIGEST",
    "    Return one number for all data: nodes that agree have the same.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Return one number for each value. Equal values have the same.",
    "ERROR <string>",
    "    Reply with <string> as an error.",
    "LOADAOF, RELOAD",
    "    Have the medium take all that was written. There is nothing to load.",
    "LOG <message>",
    "    Log <message>.",
    "OBJECT <key>",
    "    Describe how a value is stored.",
    "POPULATE <count> [<prefix>] [<size>]",
    "    Generate <count> strings, named <prefix>:0 and up. The default prefix is",
    "    key.",
    "PROTOCOL <type>",
    "    Send a sample of a RESP type: array, attrib, bignum, double, false, integer,",
    "    map, null, push, set, string, true or verbatim.",
    "QUICKLIST-PACKED-THRESHOLD <size>",
    "    Accepted, and without effect.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Turn the background removal of expired keys off or on.",
    "SLEEP <seconds>",
    "    Reply after <seconds>, which may be fractional. Other connections are served",
    "    meanwhile.",
];

pub(super) const CLUSTER: &[&str] = &[
    "ADDSLOTS <slot> [<slot> ...]",
    "    Ask the node to own the given slots.",
    "ADDSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Ask the node to own ranges of slots.",
    "BUMPEPOCH",
    "    Ask for a higher configuration epoch.",
    "COUNT-FAILURE-REPORTS <node-id>",
    "    Count the reports that a node is down.",
    "COUNTKEYSINSLOT <slot>",
    "    Count a slot's keys.",
    "DELSLOTS <slot> [<slot> ...]",
    "    Ask the node to give up the given slots.",
    "DELSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Ask the node to give up ranges of slots.",
    "FAILOVER [FORCE|TAKEOVER]",
    "    Ask a replica to take over from its primary.",
    "FORGET <node-id>",
    "    Ask the node to drop a peer.",
    "GETKEYSINSLOT <slot> <count>",
    "    List a slot's keys, up to a count.",
    "FLUSHSLOTS",
    "    Ask the node to give up all its slots.",
    "INFO",
    "    Summarise the cluster's health and size.",
    "KEYSLOT <key>",
    "    Compute which slot a key belongs to.",
    "MEET <ip> <port> [<bus-port>]",
    "    Ask the node to contact a new peer.",
    "MYID",
    "    Identify this node.",
    "MYSHARDID",
    "    Identify this node's shard.",
    "NODES",
    "    Describe each node in one line of text. Fields: ID, address, flags, primary,",
    "    last ping, last pong, epoch, link state, slots.",
    "REPLICATE <node-id>",
    "    Ask the node to follow a primary.",
    "RESET [HARD|SOFT]",
    "    Ask the node to discard its cluster state. The default is SOFT.",
    "SET-CONFIG-EPOCH <epoch>",
    "    Ask the node to adopt a configuration epoch.",
    "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE <node-id>)",
    "    Ask to change a slot's owner or migration state.",
    "REPLICAS <node-id>",
    "    Describe the replicas of a primary.",
    "SLAVES <node-id>",
    "    The older name of REPLICAS.",
    "SAVECONFIG",
    "    Ask the node to persist its cluster state.",
    "SLOTS",
    "    List each slot range with the nodes that serve it.",
    "SLOT-STATS SLOTSRANGE <start slot> <end slot>",
    "    Return how many keys each of these slots has that the node serves, and what",
    "    cluster-slot-stats-enabled has it count: cpu-usec, network-bytes-in, network-bytes-out.",
    "SLOT-STATS ORDERBY <metric> [LIMIT <limit>] [ASC|DESC]",
    "    The same of the slots that have the most of it, or the least.",
    "SHARDS",
    "    List each shard with its slots and nodes.",
    "LINKS",
    "    Describe the connections between this node and its peers.",
];

pub(super) const LATENCY: &[&str] = &[
    "DOCTOR",
    "    Explain latency spikes in prose.",
    "GRAPH <event>",
    "    Draw an event's latency spikes as text.",
    "HISTORY <event>",
    "    List an event's latency spikes with their times.",
    "LATEST",
    "    Show each event's newest and largest spike.",
    "RESET [<event> ...]",
    "    Discard recorded latency spikes. The default is every event.",
    "HISTOGRAM [COMMAND ...]",
    "    Report a latency histogram per command. The default is every command.",
];

pub(super) const MODULE: &[&str] = &[
    "LIST",
    "    Name the available modules.",
    "LOAD <path> [<arg> ...]",
    "    Ask to add a module.",
    "LOADEX <path> [[CONFIG NAME VALUE] [CONFIG NAME VALUE]] [ARGS ...]",
    "    Ask to add a module with settings.",
    "UNLOAD <name>",
    "    Ask to remove a module.",
];

pub(super) const MEMORY: &[&str] = &[
    "DOCTOR",
    "    Assess memory use in prose.",
    "MALLOC-STATS",
    "    Describe the allocator's state.",
    "PURGE",
    "    Request that unused memory go back to the system.",
    "STATS",
    "    Break memory use down by purpose.",
    "USAGE <key> [SAMPLES <count>]",
    "    Tell how many bytes a key and its value occupy.",
];

pub(super) const JSON_DEBUG: &[&str] =
    &["MEMORY <key> [<path>]", "    Return the bytes that the values at <path> take."];

pub(super) const OBJECT: &[&str] = &[
    "ENCODING <key>",
    "    Name a value's encoding. The names are those that Redis uses for the same",
    "    data type.",
    "FREQ <key>",
    "    Read a key's LFU counter. It grows logarithmically with accesses, and decays",
    "    over time.",
    "IDLETIME <key>",
    "    Tell for how many seconds a key has been unused. Both reads and writes count",
    "    as use, but this command does not.",
    "REFCOUNT <key>",
    "    Count the references to a value. This subcommand exists for compatibility",
    "    with tools for Redis.",
];

pub(super) const PUBSUB: &[&str] = &[
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers.",
    "NUMPAT",
    "    Count the distinct subscribed patterns.",
    "NUMSUB [<channel> ...]",
    "    Count each given channel's subscribers. Pattern subscriptions do not count.",
    "SHARDCHANNELS [<pattern>]",
    "    List the shard channels that have subscribers.",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Count each given shard channel's subscribers.",
];

pub(super) const RAFT: &[&str] = &[
    "REMOVE <node> [FORCE]",
    "    Take a member out of the group for good: it counts in no majority \
any more.",
    "    FORCE removes one that is down although a shard needs its replica.",
    "STATUS",
    "    Return how this node stands in its shard's group: who leads, what \
is agreed.",
];

pub(super) const LAYOUT: &[&str] = &[
    "DRAIN <node>",
    "    Empty a node: its replicas of shards move to others.",
    "MOVE <shard> <from> <to>",
    "    Have a replica of a shard on another node.",
    "REPLICAS <count>",
    "    Have so many replicas of each shard, as far as there are nodes.",
    "SHARDS <count>",
    "    Spread the data over so many shards, while clients use them.",
    "STATUS",
    "    Return how the data lie over shards and nodes, as JSON.",
    "UNDRAIN <node>",
    "    Let a node have replicas again.",
];

pub(super) const COMMANDLOG: &[&str] = &[
    "GET <count> <type>",
    "    Return the newest <count> entries of a log, -1 for all. An entry has an id, when it was in",
    "    Unix seconds, the amount, the arguments, the client's address and its name.",
    "    The amount is microseconds for slow, and bytes for large-request and large-reply.",
    "LEN <type>",
    "    Return how many entries the log has.",
    "RESET <type>",
    "    Forget them.",
];

pub(super) const HOTKEYS: &[&str] = &[
    "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
    "      [SLOTS <count> <slot> ...]",
    "    Find the <k> keys (10) that take the most time (CPU), or the most bytes of requests and",
    "    replies (NET), among one in <ratio> commands, and in these slots if any are named.",
    "GET",
    "    Return what has been found so far.",
    "STOP",
    "    End it, and keep what has been found.",
    "RESET",
    "    Forget what has been found.",
];

pub(super) const SLOWLOG: &[&str] = &[
    "GET [<count>]",
    "    List the newest slow commands. <count> defaults to 10; -1 lists all. An",
    "    entry has an ID, a Unix time, the duration in microseconds, the arguments,",
    "    and the client's address and name.",
    "LEN",
    "    Count the logged slow commands.",
    "RESET",
    "    Empty the log of slow commands.",
];

pub(super) const TENANT: &[&str] = &[
    "CREATE <name> [<limit> <value> ...]",
    "    Make a tenant and return its token. The limits are MAXMEMORY, POLICY,",
    "    CONNECTIONS, OPS, CPU, TIMELIMIT, KEEP and BRANCHES.",
    "DELETE <name>",
    "    Delete the tenant with all that it has.",
    "INFO [<name>]",
    "    Return the limits and the account of the tenant, or of the caller.",
    "LIST <cursor> [COUNT <count>]",
    "    Iterate over the names of the tenants.",
    "RENEW <name> [KEEP]",
    "    Return a new token. With KEEP the one before it stays valid.",
    "RESUME <name>",
    "    Let a suspended tenant in again.",
    "SET <name> [<limit> <value> ...]",
    "    Change limits.",
    "SUSPEND <name>",
    "    Close the tenant's connections and refuse new ones. Its data stay.",
];

pub(super) const DB: &[&str] = &[
    "ADOPT <db> [IFUNCHANGED]",
    "    Give the database the keys of the branch <db>, which stays.",
    "BRANCH [NAME <branch>] [SNAPSHOT <name>] [TTL <milliseconds>]",
    "    Make a new database of this one, or of a snapshot. Return its number.",
    "CHANGES <key> (SNAPSHOT <name> | DB <db> | BASE) [LIMIT <offset> <count>]",
    "    [MAXLEN <bytes>]",
    "    Return the old and new values of <key>, by field and member.",
    "DIFF <cursor> (SNAPSHOT <name> | DB <db> | BASE) [COUNT <count>]",
    "    Return a cursor, and the keys that are added, changed and removed here.",
    "DROP <name>",
    "    Delete the snapshot <name>.",
    "FORGET",
    "    Delete the database with its snapshots and branches. A limit stays.",
    "INFO",
    "    Return its size, last use and rules, and its branches.",
    "LIST <cursor> [PREFIX <prefix>] [COUNT <count>]",
    "    Return a cursor, and some of the databases from 16 on or with a name.",
    "MERGE <branch> [OURS | THEIRS] [ALLOWEQUAL] [DRYRUN] [FORGET]",
    "    Bring the changes of <branch> here, or refuse and name the conflicts.",
    "NUMBER <name>",
    "    Return the number by which SELECT reads the snapshot <name>.",
    "ROLLBACK <name>",
    "    Give the database the keys of the snapshot <name> again.",
    "SET [RESET] [TTL <milliseconds>] [MAXMEMORY <bytes>] [POLICY <policy>]",
    "    [KEEP <snapshots>] [BRANCHES <branches>] [SCHEDULE <seconds> <count>]",
    "    Set rules. 0 removes one; for BRANCHES, -1 does. RESET removes all.",
    "SNAPSHOT <name> [REPLACE]",
    "    Keep the database as it is now under <name>.",
    "SNAPSHOTS",
    "    Return the snapshots of the database, the newest first.",
];

pub(super) const SNAPSHOT: &[&str] = &[
    "CREATE <name>",
    "    Keep the data of all databases as they are now under <name>.",
    "DROP <name>",
    "    Forget the snapshot <name>; what only it kept is freed in the \
background.",
    "INFO [<name>]",
    "    Return what is known of the snapshot <name>, or of all together: \
how many,",
    "    and how many bytes are kept for them alone.",
    "LIST",
    "    Return the snapshots, the newest first.",
    "ROLLBACK <name> [DROPLATER]",
    "    Make the data those of the snapshot <name> again, which stays. What was",
    "    written since is lost. Snapshots that were taken later stand in the way,",
    "    unless DROPLATER drops them.",
];

pub(super) const SCRIPT: &[&str] = &[
    "DEBUG (YES|SYNC|NO)",
    "    There is no debugger: only NO is accepted.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Tell for each SHA-1 whether its script is cached.",
    "FLUSH [ASYNC|SYNC]",
    "    Empty the script cache. This applies to all nodes.",
    "KILL",
    "    Abort the running script. Its writes are discarded.",
    "LOAD <script>",
    "    Cache a script and return its SHA-1. All nodes get it.",
];

pub(super) const FUNCTION: &[&str] = &[
    "LOAD [REPLACE] <FUNCTION CODE>",
    "    Install a library from its source.",
    "DELETE <LIBRARY NAME>",
    "    Remove one library.",
    "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
    "    Describe libraries and their functions. LIBRARYNAME filters by a glob",
    "    pattern; WITHCODE includes the source.",
    "STATS",
    "    Show the running function, and count libraries and functions.",
    "KILL",
    "    Abort the running function. Its writes are discarded.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove every library.",
    "DUMP",
    "    Serialise the libraries for FUNCTION RESTORE.",
    "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
    "    Install the libraries of a FUNCTION DUMP. APPEND, the default, fails if a",
    "    library exists. REPLACE overwrites it, but fails if another library has a",
    "    function of the same name. FLUSH removes every library first.",
];

pub(super) const XGROUP: &[&str] = &[
    "CREATE <key> <groupname> <id|$> [option]",
    "    Add a group that reads after a given ID. MKSTREAM creates a missing stream.",
    "    ENTRIESREAD <count> sets the counter from which the lag is computed.",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Add a consumer to a group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove a consumer with its pending entries.",
    "DESTROY <key> <groupname>",
    "    Remove a group with its consumers.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Move a group's read position.",
];

pub(super) const XINFO: &[&str] = &[
    "CONSUMERS <key> <groupname>",
    "    Describe each consumer of a group.",
    "GROUPS <key>",
    "    Describe each group of a stream.",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Describe a stream, briefly or in full.",
];

#[cfg(test)]
mod tests {
    use super::super::table::TABLE;
    use super::*;

    #[test]
    fn every_subcommand_is_explained_where_its_container_is() {
        for spec in TABLE {
            let Some(parent) = spec.parent else { continue };
            if matches!(spec.id, CommandId::CommandHelp) || spec.short_name() == "help" {
                continue;
            }
            let name = spec.short_name().to_ascii_uppercase();
            let explained =
                parent.spec().docs.help.iter().any(|l| l.split(' ').next() == Some(name.as_str()));
            assert!(explained, "{} is missing from HELP", spec.name);
        }
    }
}
