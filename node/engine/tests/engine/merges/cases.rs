//! Tests of what the model omits: indexes, consumer groups, limits, values in diffs, and schedules.

use cairn_engine::{DatabaseChange, check_indexes};
use cairn_store::Db;

use super::shard::{Migration, Shard};

const ORIGIN: Db = Db(42);
const BRANCH: Db = ORIGIN.relative(16);

/// Runs each line in the origin, or in its first branch if prefixed with `> `. The expected reply
/// follows `=>`, with `...` as a wildcard.
#[track_caller]
fn play(shard: &mut Shard, script: &str) {
    for line in script.replace("%B", &BRANCH.0.to_string()).lines().map(str::trim) {
        let (db, line) = line.strip_prefix("> ").map_or((ORIGIN, line), |line| (BRANCH, line));
        let (command, wanted) = line.split_once(" => ").unwrap_or((line, "..."));
        let reply = shard.run_line(db, command);
        let fits = match wanted.split_once("...") {
            Some(("", "")) => !["ERR", "CONFLICT", "OOM"].iter().any(|it| reply.starts_with(it)),
            Some((begin, end)) => reply.starts_with(begin) && reply.ends_with(end),
            None => reply == wanted,
        };
        assert!(fits, "{line}: {reply}");
    }
}

#[track_caller]
fn played(script: &str) -> Shard {
    let mut shard = Shard::new();
    play(&mut shard, script);
    shard
}

#[test]
fn a_merge_needs_a_branch_of_this_database() {
    let mut shard = played(
        "CAIRN.DB MERGE %B => NOSUCHDB...
         CAIRN.DB BRANCH => %B
         CAIRN.DB MERGE 42 => NOBASE...
         CAIRN.DB DIFF 0 BASE => NOBASE...
         > CAIRN.DB MERGE %B => ERR the branch %B was made from database 42...
         CAIRN.DB MERGE %B OURS THEIRS => ERR syntax error
         CAIRN.DB ADOPT %B NOW => ERR syntax error",
    );
    assert!(
        shard.run_line(BRANCH, "CAIRN.DB INFO").contains("merges-into 42 base-ms 1700000000000")
    );
    for line in ["GET k", "SET k v", "CAIRN.DB FORGET", "CAIRN.DB BRANCH"] {
        assert!(
            shard.run_line(ORIGIN.relative(17), line).starts_with("NOSUCHDB"),
            "{line} in a base"
        );
    }
    play(&mut shard, "> CAIRN.DB FORGET");
    assert_eq!(shard.0.engine.store().view().database_from(0).unwrap(), None);
}

// Promise: reference/databases.md#merges
#[test]
fn indexes_and_aliases_merge_by_name() {
    let mut shard = played(
        "FT.CREATE altered SCHEMA a TAG
         FT.CREATE dropped SCHEMA a TAG
         CAIRN.DB BRANCH
         HSET ours a x b y
         FT.ALIASADD dangling dropped
         FT.CREATE equal SCHEMA a TAG
         FT.CREATE other SCHEMA a TAG
         > HSET theirs a x b y
         > FT.ALTER altered SCHEMA ADD b TAG
         > FT.DROPINDEX dropped
         > FT.CREATE equal SCHEMA a TAG
         > FT.CREATE other SCHEMA b TAG
         > FT.ALIASADD alias other
         CAIRN.DB MERGE %B => CONFLICT 1 conflict, so nothing was merged: index 'other'...
         CAIRN.DB MERGE %B THEIRS => ... conflicts other index nil
         FT._LIST => altered equal other
         FT.ALIASDEL dangling => ERR Alias does not exist
         FT.SEARCH altered @a:{x} LIMIT 0 0 => 2",
    );
    assert!(shard.0.engine.due_databases(shard.0.now_ms, 9).contains(&ORIGIN));
    while let Some(slice) = shard.0.next_to_index(ORIGIN) {
        shard.0.propose(|out| slice.encode(out), 0);
    }
    play(
        &mut shard,
        "FT.SEARCH altered @b:{y} LIMIT 0 0 => 2\nFT.SEARCH alias @b:{y} LIMIT 0 0 => 2",
    );
    assert_eq!(check_indexes(shard.0.engine.store()).unwrap().wrong, [""; 0]);
}

/// A branch migrates as a fork of its base, which may be the target's first database with an index.
#[test]
fn migrated_base_keys_are_indexed() {
    let mut here = played("FT.CREATE i SCHEMA t TAG\nHSET k t x\nCAIRN.DB BRANCH\nFT.DROPINDEX i");
    let mut there = Migration::begin(&mut here, ORIGIN).finish(&mut here);
    play(&mut there, "> FT.SEARCH i @t:{x} NOCONTENT => 1 k");
}

// Promise: reference/databases.md#merges
#[test]
fn no_group_misses_a_merged_entry() {
    played(
        "XGROUP CREATE s g 0 MKSTREAM
         CAIRN.DB BRANCH
         > XADD s 1 f theirs
         XADD s 3 f ours
         CAIRN.DB MERGE %B
         XREADGROUP GROUP g c STREAMS s > => s 1-0 f theirs 3-0 f ours
         > XADD s 2 f late
         CAIRN.DB MERGE %B OURS => ... s key nil
         > XADD s 4 f next
         XTRIM s MAXLEN 1
         CAIRN.DB MERGE %B
         XREADGROUP GROUP g c STREAMS s > => s 4-0 f next
         > XADD s 5 f read
         > XREADGROUP GROUP g c STREAMS s >
         CAIRN.DB MERGE %B => CONFLICT...",
    );
}

// Promise: reference/databases.md#merges
#[test]
fn over_limit_merge_is_rejected_unless_its_branch_is_dropped() {
    played(
        "CAIRN.DB SET MAXMEMORY 200000
         SET gone v
         CAIRN.DB BRANCH
         > DEL gone
         > SETRANGE long 205000 x
         SET more v => OOM...
         CAIRN.DB MERGE %B DRYRUN => added 1 changed 0 removed 1...
         CAIRN.DB MERGE %B => OOM this database...
         KEYS * => gone
         CAIRN.DB MERGE %B FORGET
         KEYS * => long",
    );
}

// Promise: reference/databases.md#diffs
#[test]
fn changes_have_old_and_new_values() {
    played(
        r#"SET s before
           HSET h same 1 other 2 gone 3
           ZADD z 1.5 m
           RPUSH l a b c
           XADD x 1 f v
           JSON.SET j $ {"a":{"b":1,"c":[2]}}
           SET t text
           CAIRN.DB BRANCH
           > SET s after PXAT 1800000000000
           > CAIRN.DB DIFF 0 BASE => 0 s
           > CAIRN.DB CHANGES s BASE => old-type string new-type string old-deadline-ms -1 new-deadline-ms 1800000000000 count 1 changes nil before after
           CAIRN.DB CHANGES s DB %B MAXLEN 2 => ... changes nil af be
           > HSET h other 4 new 5
           > HDEL h gone
           > CAIRN.DB CHANGES h BASE => ... changes other 2 4 new nil 5 gone 3 nil
           > CAIRN.DB CHANGES h BASE LIMIT 1 1 => ... count 3 changes new nil 5
           > ZINCRBY z 1 m
           > CAIRN.DB CHANGES z BASE => ... changes m 1.5 2.5
           > LINSERT l AFTER a new
           > CAIRN.DB CHANGES l BASE => ... changes 1 nil new
           > XADD x MAXLEN 1 2 g "w
           > CAIRN.DB CHANGES x BASE => ... changes 1-0 ["f","v"] nil 2-0 nil ["g","\"w"]
           > JSON.ARRAPPEND j $.a.c 3
           > CAIRN.DB CHANGES j BASE => ... changes $["a"]["c"] [2] [2,3]
           > RENAME z t
           > CAIRN.DB CHANGES t BASE => old-type string new-type zset ... changes nil text nil m nil 2.5
           > CAIRN.DB CHANGES none BASE => old-type none new-type none ... count 0 changes"#,
    );
}

// Promise: reference/databases.md#scheduled-snapshots
#[test]
fn a_schedule_takes_a_snapshot_in_each_period_with_changes() {
    let mut here = played(
        "CAIRN.DB SET SCHEDULE 10 0 => ERR SCHEDULE...\nCAIRN.DB SET SCHEDULE 10 2\nCAIRN.DB SNAPSHOT own",
    );
    let mut shard = Migration::begin(&mut here, ORIGIN).finish(&mut here);
    for (line, wanted) in [
        ("INCR n", "1330Z own"),
        ("SET n 1", "1330Z own"),
        ("INCR n", "1350Z 1330Z own"),
        ("INCR n\nCAIRN.DB BRANCH", "1400Z 1350Z own"),
        ("INCR n\nCAIRN.DB SET SCHEDULE 0 0", "1400Z 1350Z own"),
    ] {
        shard.0.now_ms += 10_000;
        play(&mut shard, line);
        for db in shard.0.engine.due_databases(shard.0.now_ms, 9) {
            shard.0.propose(|out| DatabaseChange::Maintain.encode(out, db), 0);
        }
        assert_eq!(shard.0.engine.due_databases(shard.0.now_ms + 9999, 9), []);
        shard.0.crash_and_recover();
        let told = shard.words(ORIGIN, "CAIRN.DB SNAPSHOTS");
        let names = told.windows(2).filter(|it| it[0] == "name");
        let names: Vec<_> = names.map(|it| it[1].replace("auto-20231114T22", "")).collect();
        assert_eq!(names.join(" "), wanted);
    }
}

#[test]
fn a_list_that_has_outlived_its_base_is_not_appended_to_itself() {
    let mut shard = played(
        "RPUSH l a b
         EXPIRE l 10
         CAIRN.DB BRANCH
         EXPIRE l 1000
         > EXPIRE l 2000",
    );
    shard.0.now_ms += 20_000;
    play(&mut shard, "CAIRN.DB MERGE %B\nLLEN l => 2");
}

#[test]
fn the_groups_of_a_stream_that_both_have_made_are_not_dropped() {
    played(
        "CAIRN.DB BRANCH
         XADD s 1 f v
         > XADD s 2 f v
         > XGROUP CREATE s g 0
         CAIRN.DB MERGE %B => CONFLICT...",
    );
}

// Promise: reference/databases.md#merges
#[test]
fn a_merge_that_was_rolled_back_is_merged_again() {
    let mut here = played(
        "SET gone v
         CAIRN.DB BRANCH
         RPUSH l ours
         CAIRN.DB SNAPSHOT none
         > DEL gone
         > RPUSH l first
         CAIRN.DB MERGE %B
         CAIRN.DB SNAPSHOT one
         > RPUSH l second
         CAIRN.DB MERGE %B
         CAIRN.DB SNAPSHOT both
         CAIRN.DB ROLLBACK none",
    );
    let mut shard = Migration::begin(&mut here, ORIGIN).finish(&mut here);
    shard.0.crash_and_recover();
    let one = shard.run_line(ORIGIN, "CAIRN.DB NUMBER one");
    for back in ["ROLLBACK both", &format!("ADOPT {one}"), "ROLLBACK none", "DROP one"] {
        play(
            &mut shard,
            &format!("CAIRN.DB {back}\nCAIRN.DB MERGE %B\nLRANGE l 0 -1 => ours first second"),
        );
    }
    let saved = |shard: &Shard| shard.0.engine.store().view().saved_bases(BRANCH).unwrap().len();
    assert_eq!(saved(&shard), 2);
    play(&mut shard, "CAIRN.DB DROP both");
    assert_eq!(saved(&shard), 1);
    play(
        &mut shard,
        "CAIRN.DB ROLLBACK none
         CAIRN.DB MERGE %B FORGET => added 0 changed 1 removed 1...
         LRANGE l 0 -1 => ours first second",
    );
    assert_eq!(shard.0.engine.store().view().family(ORIGIN).unwrap().len(), 2);
    shard.0.assert_consistent();
}

// Promise: reference/databases.md#merges
#[test]
fn a_branch_whose_undone_changes_are_unknown_is_kept() {
    played(
        "CAIRN.DB BRANCH
         CAIRN.DB SNAPSHOT before
         > SET k v
         CAIRN.DB MERGE %B
         > CAIRN.DB ADOPT 42
         CAIRN.DB SNAPSHOT after
         CAIRN.DB ROLLBACK before
         CAIRN.DB MERGE %B FORGET => NOBASE...
         CAIRN.DB ROLLBACK after
         CAIRN.DB MERGE %B => added 0...
         CAIRN.DB ROLLBACK before
         CAIRN.DB ADOPT %B
         CAIRN.DB MERGE %B FORGET
         GET k => v",
    );
}

// Promise: reference/databases.md#merges
#[test]
fn one_side_of_a_thread_or_file_wins_whole() {
    for (side, thread, index, files) in
        [("OURS", "revision 2 a 1 ours 1", "a ours", 0), ("THEIRS", "revision 3 b 1", "a", 2)]
    {
        played(&format!(
            "HSET p:thread:{{t}} revision 1 a 1
             ZADD p:thread:{{t}}:index 0 a
             SET p:files:{{v}}:file:/%25 old
             ZADD p:files:{{v}}:index 0 /% 0 other
             CAIRN.DB BRANCH
             HSET p:thread:{{t}} revision 2 ours 1
             ZADD p:thread:{{t}}:index 0 ours
             DEL p:files:{{v}}:file:/%25
             ZREM p:files:{{v}}:index /% other
             > HSET p:thread:{{t}} revision 3 b 1
             > HDEL p:thread:{{t}} a
             > SET p:files:{{v}}:file:/%25 new
             CAIRN.DB MERGE %B => CONFLICT 2 ...
             CAIRN.DB MERGE %B {side}
             HGETALL p:thread:{{t}} => {thread}
             ZRANGE p:thread:{{t}}:index 0 -1 => {index}
             EXISTS p:files:{{v}}:index p:files:{{v}}:file:/%25 => {files}"
        ))
        .0
        .assert_consistent();
    }
}
