//! The HELP text of each container command. It describes only what this server supports.

use super::id::CommandId;
use crate::resp::Writer;

/// Writes the HELP reply of a container command or DEBUG. Writes an empty array for any other
/// command.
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

pub(super) const ERASE: &[&str] = &[
    "HOLDERS <db> [<key> ...]",
    "    List the snapshots, branches and databases that hold the database's data, or these keys.",
    "WIPE <id> [<db>]",
    "    Advance the wipe of deleted data on all nodes, and list what it still waits for.",
    "    With <db>, first record its erasure in the event log.",
    "    `cairn db erase` runs these subcommands for you.",
];

pub(super) const BACKUP: &[&str] = &[
    "BEGIN",
    "    Start a point-in-time backup on this connection, and describe it.",
    "NEXT",
    "    Return the backup's next chunk, or null at the end.",
    "END",
    "    Release the backup. `cairn backup` runs these subcommands for you.",
    "CALL <request>",
    "    Serve an internal request of `cairn backup`.",
    "FORGET",
    "    Make all nodes stop reporting the age of past backups.",
];

pub(super) const CLIENT: &[&str] = &[
    "CACHING (YES|NO)",
    "    Opt the next command in to or out of key tracking.",
    "CAPA <option> [<option> ...]",
    "    Declare client capabilities. Options are:",
    "    * REDIRECT",
    "      The client follows redirects. None are sent: any node serves any command.",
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
    "    Get notified of where to reconnect when this node stops.",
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
    "    Return a digest of all data. Consistent replicas have equal digests.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Return a digest of each value. Equal values have equal digests.",
    "ERROR <string>",
    "    Reply with <string> as an error.",
    "LOADAOF, RELOAD",
    "    Flush all writes to storage. Nothing is reloaded.",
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
    "    Turn the background removal of expired keys, and index consolidation, off or on.",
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
    "    Return the key count of each of these slots that the node serves, and the metrics in",
    "    cluster-slot-stats-enabled: cpu-usec, network-bytes-in, network-bytes-out.",
    "SLOT-STATS ORDERBY <metric> [LIMIT <limit>] [ASC|DESC]",
    "    Return the same for the slots that rank highest or lowest by a metric.",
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
    &["MEMORY <key> [<path>]", "    Return the size in bytes of the values at <path>."];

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
    "    Remove a member permanently. It no longer counts towards a quorum.",
    "    FORCE removes one that is down although a shard needs its replica.",
    "STATUS",
    "    Return this node's Raft state, including the leader and commit index.",
];

pub(super) const LAYOUT: &[&str] = &[
    "ACCEPT-COPIES",
    "    Let members vote that were started from copied directories.",
    "DISCARD <shard> [<shard> ...]",
    "    Give up the keys of lost shards, and serve their slots again.",
    "DRAIN <node>",
    "    Move all shard replicas off a node.",
    "GROUP ADD <db> <pattern> [<pattern> ...]",
    "    Keep the keys with these names, or prefixes followed by *, on one shard.",
    "GROUP REMOVE <db> <pattern>",
    "    Spread the key group that has this pattern by slot, and do not learn it again.",
    "MOVE <shard> <from> <to>",
    "    Move a shard's replica to another node.",
    "REPLICAS <count>",
    "    Set the replication factor, capped at the number of nodes.",
    "SHARD-DB <db>",
    "    Divide one of the databases 0 to 15 among all shards by hash slot.",
    "SHARDS <count>|AUTO [DATABASES <db> [<db> ...]]",
    "    Reshard the data online to this many shards, or let the number follow the data.",
    "    The first time, DATABASES divides those databases by hash slot too.",
    "STATUS",
    "    Return the placement of shards on nodes, as JSON.",
    "UNDRAIN <node>",
    "    Allow replicas on a drained node again.",
    "UNSHARD-DB <db>",
    "    Move a sharded database to one shard, where it becomes whole again.",
];

pub(super) const COMMANDLOG: &[&str] = &[
    "GET <count> <type>",
    "    Return the newest <count> entries of a log, -1 for all. An entry has an id, a time in",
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
    "    replies (NET), sampling one in <ratio> commands, and in these slots if any are named.",
    "GET",
    "    Return the results so far.",
    "STOP",
    "    Stop sampling and keep the results.",
    "RESET",
    "    Discard the results.",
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
    "    Create a tenant and return its token. The limits are MAXMEMORY, POLICY,",
    "    CONNECTIONS, OPS, CPU, TIMELIMIT, KEEP and BRANCHES.",
    "DELETE <name>",
    "    Delete the tenant and all its data.",
    "INFO [<name>]",
    "    Return the limits and usage of the tenant, or of the caller.",
    "LIST <cursor> [COUNT <count>]",
    "    Iterate over the names of the tenants.",
    "RENEW <name> [KEEP]",
    "    Rotate the token. With KEEP the previous one stays valid.",
    "RESUME <name>",
    "    Resume a suspended tenant.",
    "SET <name> [<limit> <value> ...]",
    "    Change limits.",
    "SUSPEND <name>",
    "    Close the tenant's connections and refuse new ones. Its data is kept.",
];

pub(super) const DB: &[&str] = &[
    "ADOPT <db> [IFUNCHANGED]",
    "    Replace the database's keys with those of the branch <db>, which is kept.",
    "BRANCH [NAME <branch>] [SNAPSHOT <name>] [TTL <milliseconds>]",
    "    [FROM <db> <made-ms>]",
    "    Create a branch of this database or of a snapshot. Return its number.",
    "CHANGES <key> (SNAPSHOT <name> | DB <db> | BASE) [LIMIT <offset> <count>]",
    "    [MAXLEN <bytes>]",
    "    Return the old and new values of <key>, by field and member.",
    "DEFAULT <pattern> [RESET] [MAXMEMORY <bytes>] [POLICY <policy>]",
    "    Set rules for the databases with this name, or prefix followed by *.",
    "DEFAULTS",
    "    Return those patterns and their rules.",
    "DIFF <cursor> (SNAPSHOT <name> | DB <db> | BASE) [COUNT <count>]",
    "    Return a cursor, and the keys that are added, changed and removed here.",
    "DROP <name>",
    "    Delete the snapshot <name>.",
    "FORGET",
    "    Delete the database with its snapshots and branches. A limit stays.",
    "INFO",
    "    Return its size, last use and rules, and its branches.",
    "LIST <cursor> [PREFIX <prefix>] [COUNT <count>]",
    "    Return a cursor and a page of databases that are named, or numbered 16 and up.",
    "MERGE <branch> [OURS | THEIRS] [ALLOWEQUAL] [DRYRUN] [FORGET]",
    "    Merge <branch> into this database, or fail and list the conflicts.",
    "NUMBER <name>",
    "    Return the database number to SELECT to read the snapshot <name>.",
    "ROLLBACK <name>",
    "    Roll the database back to the snapshot <name>.",
    "SET [RESET] [TTL <milliseconds>] [MAXMEMORY <bytes>] [POLICY <policy>]",
    "    [KEEP <snapshots>] [BRANCHES <branches>] [SCHEDULE <seconds> <count>]",
    "    Set rules. 0 removes one; for BRANCHES, -1 does. RESET removes all.",
    "SNAPSHOT <name> [REPLACE] [FROM <db> <made-ms>]",
    "    Take a snapshot of the database, called <name>.",
    "SNAPSHOTS",
    "    Return the snapshots of the database, newest first.",
];

pub(super) const SNAPSHOT: &[&str] = &[
    "CREATE <name>",
    "    Take a snapshot of all databases, called <name>.",
    "DROP <name>",
    "    Delete the snapshot <name>. Its space is reclaimed in the background.",
    "INFO [<name>]",
    "    Describe the snapshot <name>, or all snapshots: their count,",
    "    and the bytes that only they retain.",
    "LIST",
    "    Return the snapshots, newest first.",
    "ROLLBACK <name> [DROPLATER]",
    "    Roll all data back to the snapshot <name>, which is kept. Everything",
    "    written since is lost. The command fails if later snapshots exist,",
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
