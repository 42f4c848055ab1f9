//! What HELP answers for each container: only what this server does.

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
    "    List all commands that belong to <category>, or all command categories",
    "    when no category is specified.",
    "DELUSER <username> [<username> ...]",
    "    Delete a list of users.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Returns whether the user can execute the given command without \
executing the command.",
    "GETUSER <username>",
    "    Get the user's details.",
    "GENPASS [<bits>]",
    "    Generate a secure 256-bit user password. The optional `bits` \
argument can",
    "    be used to specify a different size.",
    "LIST",
    "    Show users details in config file format.",
    "LOAD",
    "    Reload users from the ACL file.",
    "LOG [<count> | RESET]",
    "    Show the ACL log entries.",
    "SAVE",
    "    Save the current config to the ACL file.",
    "SETUSER <username> <attribute> [<attribute> ...]",
    "    Create or modify a user with the specified attributes.",
    "USERS",
    "    List all the registered usernames.",
    "WHOAMI",
    "    Return the current connection username.",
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
    "    Enable/disable tracking of the keys for next command in \
OPTIN/OPTOUT modes.",
    "CAPA <option> [<option> ...]",
    "    Say what the client can do. Options are:",
    "    * REDIRECT",
    "      It follows redirections. There are none: any node takes any command.",
    "GETREDIR",
    "    Return the client ID we are redirecting to when tracking is enabled.",
    "GETNAME",
    "    Return the name of the current connection.",
    "ID",
    "    Return the ID of the current connection.",
    "INFO",
    "    Return information about the current client connection.",
    "KILL <ip:port>",
    "    Kill connection made from <ip:port>.",
    "KILL <option> <value> [<option> <value> [...]]",
    "    Kill connections. Options are:",
    "    * ADDR (<ip:port>|<unixsocket>:0)",
    "      Kill connections made from the specified address",
    "    * LADDR (<ip:port>|<unixsocket>:0)",
    "      Kill connections made to specified local address",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "      Kill connections by type.",
    "    * USER <username>",
    "      Kill connections authenticated by <username>.",
    "    * SKIPME (YES|NO)",
    "      Skip killing current connection (default: yes).",
    "    * MAXAGE <seconds>",
    "      Kill connections that are older.",
    "    * ID <client-id> [<client-id> ...], IP <ip>, NAME <name>, FLAGS <flags>, DB <index>, IDLE <seconds>,",
    "      LIB-NAME <name>, LIB-VER <version>, CAPA <letters>",
    "      Kill connections of which that is true. NOT- before any of these, or before ADDR, LADDR, TYPE and",
    "      USER: those of which it is not.",
    "LIST [options ...]",
    "    Return information about client connections. Options:",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "      Return clients of specified type.",
    "    * Each other one of KILL. SKIPME is NO by default.",
    "UNPAUSE",
    "    Stop the current client pause, resuming traffic.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Suspend all, or just write, clients for <timeout> milliseconds.",
    "REPLY (ON|OFF|SKIP)",
    "    Control the replies sent to the current connection.",
    "SETNAME <name>",
    "    Assign the name <name> to the current connection.",
    "UNBLOCK <clientid> [TIMEOUT|ERROR]",
    "    Unblock the specified blocked client.",
    "SETINFO <option> <value>",
    "    Set client meta attr. Options are:",
    "    * LIB-NAME: the client lib name.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
    "         [OPTIN] [OPTOUT] [NOLOOP]",
    "    Control server assisted client side caching.",
    "TRACKINGINFO",
    "    Report tracking status for the current connection.",
    "MAINT_NOTIFICATIONS (ON|OFF) [MOVING-ENDPOINT-TYPE <type>]",
    "    Be told where to go when this node stops.",
    "NO-EVICT (ON|OFF)",
    "    Protect current client connection from eviction.",
    "NO-TOUCH (ON|OFF)",
    "    Will not touch LRU/LFU stats when this mode is on.",
];

pub(super) const COMMAND: &[&str] = &[
    "(no subcommand)",
    "    Return details about all Redis commands.",
    "COUNT",
    "    Return the total number of commands in this Redis server.",
    "LIST",
    "    Return a list of all commands in this Redis server.",
    "INFO [<command-name> ...]",
    "    Return details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "DOCS [<command-name> ...]",
    "    Return documentation details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "GETKEYS <full-command>",
    "    Return the keys from a full Redis command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys and the access flags from a full Redis command.",
];

pub(super) const CONFIG: &[&str] = &[
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set the configuration <directive> to <value>.",
    "RESETSTAT",
    "    Reset statistics reported by the INFO command.",
    "REWRITE",
    "    Rewrite the configuration file.",
];

pub(super) const DEBUG: &[&str] = &[
    "DIGEST",
    "    Return one number for all data: nodes that agree have the same.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Return one number for each value. Equal values have the same.",
    "ERROR <string>",
    "    Return a Redis protocol error with <string> as message.",
    "LOADAOF, RELOAD",
    "    Have the medium take all that was written. There is nothing to load.",
    "LOG <message>",
    "    Write <message> to the server log.",
    "OBJECT <key>",
    "    Show low level info about <key> and its value.",
    "POPULATE <count> [<prefix>] [<size>]",
    "    Create <count> string keys named key:<num>. If <prefix> is specified then",
    "    it is used instead of the 'key' prefix.",
    "PROTOCOL <type>",
    "    Reply with a test value of the specified type. <type> can be: string,",
    "    integer, double, null, array, set, map, attrib, push, verbatim, true,",
    "    false, bignum.",
    "QUICKLIST-PACKED-THRESHOLD <size>",
    "    Accepted, and without effect.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Setting it to 0 disables expiring keys in background when they are \
not accessed.",
    "SLEEP <seconds>",
    "    Answer after <seconds>. Decimals allowed. Other connections are \
served meanwhile.",
];

pub(super) const CLUSTER: &[&str] = &[
    "ADDSLOTS <slot> [<slot> ...]",
    "    Assign slots to current node.",
    "ADDSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Assign slots which are between <start-slot> and <end-slot> to \
current node.",
    "BUMPEPOCH",
    "    Advance the cluster config epoch.",
    "COUNT-FAILURE-REPORTS <node-id>",
    "    Return number of failure reports for <node-id>.",
    "COUNTKEYSINSLOT <slot>",
    "    Return the number of keys in <slot>.",
    "DELSLOTS <slot> [<slot> ...]",
    "    Delete slots information from current node.",
    "DELSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Delete slots information which are between <start-slot> and \
<end-slot> from current node.",
    "FAILOVER [FORCE|TAKEOVER]",
    "    Promote current replica node to being a master.",
    "FORGET <node-id>",
    "    Remove a node from the cluster.",
    "GETKEYSINSLOT <slot> <count>",
    "    Return key names stored by current node in a slot.",
    "FLUSHSLOTS",
    "    Delete current node own slots information.",
    "INFO",
    "    Return information about the cluster.",
    "KEYSLOT <key>",
    "    Return the hash slot for <key>.",
    "MEET <ip> <port> [<bus-port>]",
    "    Connect nodes into a working cluster.",
    "MYID",
    "    Return the node id.",
    "MYSHARDID",
    "    Return the node's shard id.",
    "NODES",
    "    Return cluster configuration seen by node. Output format:",
    "    <id> <ip:port> <flags> <master> <pings> <pongs> <epoch> <link> \
<slot> ...",
    "REPLICATE <node-id>",
    "    Configure current node as replica to <node-id>.",
    "RESET [HARD|SOFT]",
    "    Reset current node (default: soft).",
    "SET-CONFIG-EPOCH <epoch>",
    "    Set config epoch of current node.",
    "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE \
<node-id>)",
    "    Set slot state.",
    "REPLICAS <node-id>",
    "    Return <node-id> replicas.",
    "SLAVES <node-id>",
    "    Return <node-id> replicas.",
    "SAVECONFIG",
    "    Force saving cluster configuration on disk.",
    "SLOTS",
    "    Return information about slots range mappings. Each range is made of:",
    "    start, end, master and replicas IP addresses, ports and ids",
    "SLOT-STATS SLOTSRANGE <start slot> <end slot>",
    "    Return how many keys each of these slots has that the node serves, and what",
    "    cluster-slot-stats-enabled has it count: cpu-usec, network-bytes-in, network-bytes-out.",
    "SLOT-STATS ORDERBY <metric> [LIMIT <limit>] [ASC|DESC]",
    "    The same of the slots that have the most of it, or the least.",
    "SHARDS",
    "    Return information about slot range mappings and the nodes \
associated with them.",
    "LINKS",
    "    Return information about all network links between this node and \
its peers.",
    "    Output format is an array where each array element is a map \
containing attributes of a link",
];

pub(super) const LATENCY: &[&str] = &[
    "DOCTOR",
    "    Return a human readable latency analysis report.",
    "GRAPH <event>",
    "    Return an ASCII latency graph for the <event> class.",
    "HISTORY <event>",
    "    Return time-latency samples for the <event> class.",
    "LATEST",
    "    Return the latest latency samples for all events.",
    "RESET [<event> ...]",
    "    Reset latency data of one or more <event> classes.",
    "    (default: reset all data for all event classes)",
    "HISTOGRAM [COMMAND ...]",
    "    Return a cumulative distribution of latencies in the format of a \
histogram for the specified command names.",
    "    If no commands are specified then all histograms are replied.",
];

pub(super) const MODULE: &[&str] = &[
    "LIST",
    "    Return a list of loaded modules.",
    "LOAD <path> [<arg> ...]",
    "    Load a module library from <path>, passing to it any optional arguments.",
    "LOADEX <path> [[CONFIG NAME VALUE] [CONFIG NAME VALUE]] [ARGS ...]",
    "    Load a module library from <path>, while passing it module \
configurations and optional arguments.",
    "UNLOAD <name>",
    "    Unload a module.",
];

pub(super) const MEMORY: &[&str] = &[
    "DOCTOR",
    "    Return memory problems reports.",
    "MALLOC-STATS",
    "    Return internal statistics report from the memory allocator.",
    "PURGE",
    "    Attempt to purge dirty pages for reclamation by the allocator.",
    "STATS",
    "    Return information about the memory usage of the server.",
    "USAGE <key> [SAMPLES <count>]",
    "    Return memory in bytes used by <key> and its value. Nested values are",
    "    sampled up to <count> times (default: 5, 0 means sample all).",
];

pub(super) const JSON_DEBUG: &[&str] =
    &["MEMORY <key> [<path>]", "    Return the bytes that the values at <path> take."];

pub(super) const OBJECT: &[&str] = &[
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store \
the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the \
specified",
    "    <key>.",
];

pub(super) const PUBSUB: &[&str] = &[
    "CHANNELS [<pattern>]",
    "    Return the currently active channels matching a <pattern> \
(default: '*').",
    "NUMPAT",
    "    Return number of subscriptions to patterns.",
    "NUMSUB [<channel> ...]",
    "    Return the number of subscribers for the specified channels, excluding",
    "    pattern subscriptions(default: no channels).",
    "SHARDCHANNELS [<pattern>]",
    "    Return the currently active shard level channels matching a \
<pattern> (default: '*').",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Return the number of subscribers for the specified shard level \
channel(s)",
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
    "    Return top <count> entries from the slowlog (default: 10, -1 mean all).",
    "    Entries are made of:",
    "    id, timestamp, time in microseconds, arguments array, client IP \
and port,",
    "    client name",
    "LEN",
    "    Return the length of the slowlog.",
    "RESET",
    "    Reset the slowlog.",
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
    "    Return information about the existence of the scripts in the \
script cache.",
    "FLUSH [ASYNC|SYNC]",
    "    Flush the Lua scripts cache, of all nodes.",
    "KILL",
    "    Kill the currently executing Lua script. Nothing that it wrote remains.",
    "LOAD <script>",
    "    Load a script into the scripts cache, of all nodes, without \
executing it.",
];

pub(super) const FUNCTION: &[&str] = &[
    "LOAD [REPLACE] <FUNCTION CODE>",
    "    Create a new library with the given library name and code.",
    "DELETE <LIBRARY NAME>",
    "    Delete the given library.",
    "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
    "    Return general information on all the libraries:",
    "    * Library name",
    "    * The engine used to run the Library",
    "    * Functions list",
    "    * Library code (if WITHCODE is given)",
    "    It also possible to get only function that matches a pattern using \
LIBRARYNAME argument.",
    "STATS",
    "    Return information about the current function running:",
    "    * Function name",
    "    * Command used to run the function",
    "    * Duration in MS that the function is running",
    "    If no function is running, return nil",
    "    In addition, returns a list of available engines.",
    "KILL",
    "    Kill the current running function. Nothing that it wrote remains.",
    "FLUSH [ASYNC|SYNC]",
    "    Delete all the libraries.",
    "DUMP",
    "    Return a serialized payload representing the current libraries, can be restored using \
     FUNCTION RESTORE command",
    "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
    "    Restore the libraries represented by the given payload, it is possible to give a restore \
     policy to",
    "    control how to handle existing libraries (default APPEND):",
    "    * FLUSH: delete all existing libraries.",
    "    * APPEND: appends the restored libraries to the existing \
libraries. On collision, abort.",
    "    * REPLACE: appends the restored libraries to the existing libraries, On collision, replace \
     the old",
    "      libraries with the new libraries (notice that even on this option there is a chance of \
     failure",
    "      in case of functions name collision with another library).",
];

pub(super) const XGROUP: &[&str] = &[
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
];

pub(super) const XINFO: &[&str] = &[
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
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
