//! Detects forms of writes that were added after the commands themselves. Older engines reject them
//! or halt, so a cluster accepts them only once every member supports them.

use crate::command::args::Args;
use crate::command::blocking::read_options;
use crate::number::parse_u64;
use crate::resp::Argv;

/// The compare conditions of SET and DELEX.
pub const COMPARISONS: [&str; 4] = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"];

fn is_one_of(argument: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| argument.eq_ignore_ascii_case(word.as_bytes()))
}

/// SET with a condition on the current value.
pub(crate) fn set(argv: Argv<'_>) -> bool {
    argv.len() > 4 && argv.iter().skip(3).any(|argument| is_one_of(argument, &COMPARISONS))
}

/// Detects RESTORE of a module value, such as a JSON document. The length check excludes staged
/// payloads, which appear here only as an 8-byte id.
pub(crate) fn restore(argv: Argv<'_>) -> bool {
    argv.get(3).is_some_and(|payload| payload.len() > 8 && payload[0] == 7)
}

/// Replaces the command name in an FT.CREATE that copies a pre-version-4 index to another shard.
/// The marker is in the name because older builds ignore the name but reject unknown options.
pub const CREATE_ASCII: &[u8] = b"FT.CREATE/1";
/// Like [`CREATE_ASCII`], for an index created with engine version 4 or later.
pub const CREATE_UNICODE: &[u8] = b"FT.CREATE/2";

/// FT.CREATE that copies a version 4 index. The target shard may not have switched to version 4
/// yet.
pub(crate) fn create(argv: Argv<'_>) -> bool {
    argv.get(0) == Some(CREATE_UNICODE)
}

/// Detects CAIRN.DB SET with a schedule.
pub(crate) fn schedule(argv: Argv<'_>) -> bool {
    argv.iter().any(|word| is_one_of(word, &["SCHEDULE"]))
}

/// Detects CAIRN.DB DIFF against the base of a branch.
pub(crate) fn diff_from_base(argv: Argv<'_>) -> bool {
    argv.get(3).is_some_and(|word| is_one_of(word, &["BASE"]))
}

/// Detects BITOP DIFF, DIFF1, ANDOR and ONE.
pub(crate) fn bitop(argv: Argv<'_>) -> bool {
    argv.get(1).is_some_and(|name| is_one_of(name, &["DIFF", "DIFF1", "ANDOR", "ONE"]))
}

/// Detects ZUNIONSTORE and ZINTERSTORE with AGGREGATE COUNT.
pub(crate) fn counting_store(argv: Argv<'_>) -> bool {
    let keys = argv.get(2).and_then(parse_u64).and_then(|count| usize::try_from(count).ok());
    let first = keys.unwrap_or(0).saturating_add(3);
    (first..argv.len().saturating_sub(1))
        .any(|at| is_one_of(&argv[at], &["AGGREGATE"]) && is_one_of(&argv[at + 1], &["COUNT"]))
}

/// Detects GEOSEARCHSTORE with the BYPOLYGON option, ignoring a member of that name.
pub(crate) fn polygon_store(argv: Argv<'_>) -> bool {
    (3..argv.len()).any(|at| {
        is_one_of(&argv[at], &["BYPOLYGON"]) && !is_one_of(&argv[at - 1], &["FROMMEMBER"])
    })
}

/// HSETEX with NX or XX, before or after the fields.
pub(crate) fn hsetex(argv: Argv<'_>) -> bool {
    let mut at = 2;
    while let Some(argument) = argv.get(at) {
        if is_one_of(argument, &["NX", "XX"]) {
            return true;
        }
        if !is_one_of(argument, &["FIELDS"]) {
            at += 1;
            continue;
        }
        let fields = argv.get(at + 1).and_then(parse_u64);
        let Some(fields) = fields.and_then(|count| usize::try_from(count).ok()) else { break };
        at = at.saturating_add(fields.saturating_mul(2).saturating_add(2));
    }
    false
}

/// The XADD options introduced in engine version 3. They precede the id; later arguments are data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XAddNewerOptions {
    /// Whether KEEPREF, DELREF or ACKED is given.
    pub has_ref_policy: bool,
    /// The half-open argument range of IDMP or IDMPAUTO, for an idempotent producer.
    pub producer: Option<(usize, usize)>,
    /// The position of the id.
    pub id: usize,
}

impl XAddNewerOptions {
    /// Parses the options of XADD.
    #[must_use]
    pub fn of(argv: Argv<'_>) -> XAddNewerOptions {
        let mut add = XAddNewerOptions { id: 2, ..XAddNewerOptions::default() };
        // An ID does not start with a letter.
        while let Some(word @ [b'A'..=b'z', ..]) = argv.get(add.id) {
            let (at, is) = (add.id, |name: &str| word.eq_ignore_ascii_case(name.as_bytes()));
            let after = |values: usize| argv.len().min(at + 1 + values);
            add.id = match argv.get(at + 1) {
                next if is("MAXLEN") || is("MINID") => {
                    after(1 + usize::from(matches!(next, Some(b"~" | b"="))))
                }
                Some(_) if is("LIMIT") => after(1),
                Some(_) if is("IDMPAUTO") => add.producer.insert((at, after(1))).1,
                Some(_) if is("IDMP") => add.producer.insert((at, after(2))).1,
                _ if is("NOMKSTREAM") => after(0),
                _ if is_one_of(word, &REFERENCES) => {
                    add.has_ref_policy = true;
                    after(0)
                }
                _ => break,
            };
        }
        add
    }
}

pub(crate) fn xadd(argv: Argv<'_>) -> bool {
    let add = XAddNewerOptions::of(argv);
    add.has_ref_policy || add.producer.is_some()
}

/// The options that control consumer group references to removed entries.
const REFERENCES: [&str; 3] = ["KEEPREF", "DELREF", "ACKED"];

/// XTRIM with KEEPREF, DELREF or ACKED.
pub(crate) fn has_reference_option(argv: Argv<'_>) -> bool {
    argv.iter().skip(2).any(|word| is_one_of(word, &REFERENCES))
}

/// XREADGROUP with CLAIM.
pub(crate) fn claiming_read(argv: Argv<'_>) -> bool {
    read_options(argv).any(|(option, _)| option == "CLAIM")
}

/// Detects XREAD or XREADGROUP with a limit on the whole reply.
pub(crate) fn capped_read(argv: Argv<'_>) -> bool {
    read_options(argv).any(|(option, _)| matches!(option, "MAXCOUNT" | "MAXSIZE"))
}

/// Whether a consumer name is long enough to halt engines before version 4.
pub(crate) fn is_long_consumer(name: Option<&[u8]>) -> bool {
    name.is_some_and(|name| name.len() > 1000)
}

/// Detects XREADGROUP with a consumer name that satisfies `is_long_consumer`.
pub(crate) fn reads_for_long_name(argv: Argv<'_>) -> bool {
    let mut args = Args::new(argv, 1);
    while !args.is_empty() && !args.keyword("STREAMS") {
        let is_group = args.keyword("GROUP");
        let _ = args.take();
        if is_group && is_long_consumer(args.take().ok()) {
            return true;
        }
    }
    false
}

/// XREAD with the id `+` (the last entry). It matters here because blocked reads go through the
/// log.
pub(crate) fn newest_read(argv: Argv<'_>) -> bool {
    let streams = (1..argv.len()).find(|at| is_one_of(&argv[*at], &["STREAMS"]));
    // STREAMS is followed by the keys, then as many ids.
    streams.is_some_and(|at| argv.iter().skip((at + 1 + argv.len()) / 2).any(|id| id == b"+"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::resolve;

    #[test]
    fn long_consumer_names_need_engine_version_4() {
        for command in [
            "XGROUP CREATECONSUMER s g NAME",
            "XCLAIM s g NAME 0 1-1",
            "XAUTOCLAIM s g NAME 0 0",
            "XREADGROUP GROUP g NAME STREAMS s >",
            "XREADGROUP NOACK COUNT 1 GROUP STREAMS NAME CLAIM 5 STREAMS s >",
        ] {
            for len in [1000, 1001] {
                let command = command.replace("NAME", &"n".repeat(len));
                let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
                let argv = Argv::from(&words[..]);
                let version = resolve(argv).expect("a command").engine_version_of(argv);
                assert_eq!(version == 4, len > 1000, "{command}");
            }
        }
    }

    #[test]
    fn forms_that_older_engines_refuse_need_the_newer_one() {
        for (command, version) in [
            ("SET k v", 1),
            ("SET IFEQ IFEQ", 1),
            ("SET k IFEQ EX 10", 1),
            ("SET k v IFEQ w", 3),
            ("SET k v GET ifdne 0123456789abcdef", 3),
            ("BITOP XOR diff one", 2),
            ("BITOP one d a", 3),
            ("BITOP DIFF1 d a b", 3),
            ("ZUNIONSTORE d 2 AGGREGATE COUNT", 1),
            ("ZUNIONSTORE d 2 a b AGGREGATE MIN", 1),
            ("ZUNIONSTORE d 18446744073709551615 a AGGREGATE COUNT", 1),
            ("ZINTERSTORE d 2 a b WEIGHTS 1 2 aggregate count", 3),
            ("GEOSEARCHSTORE d s FROMMEMBER BYPOLYGON BYRADIUS 1 m", 2),
            ("GEOSEARCHSTORE d s BYPOLYGON 3 0 0 0 1 1 0", 3),
            ("HSETEX h FNX FIELDS 1 NX XX", 2),
            ("HSETEX h FIELDS 18446744073709551615 NX XX", 2),
            ("HSETEX h NX FIELDS 1 a b", 3),
            ("HSETEX h FIELDS 1 a b XX", 3),
            ("XADD s IDMP-1 IDMP ACKED", 2),
            ("XADD s NOMKSTREAM MAXLEN ~ IDMP * ACKED v", 2),
            ("XADD s IDMP p i * f v", 3),
            ("XADD s MINID 5 idmpauto p * f v", 3),
            ("XADD s acked MAXLEN 3 * f v", 3),
            ("XCFGSET s", 3),
            ("XREAD BLOCK 5 STREAMS + + $ 0", 2),
            ("XREAD COUNT 1 streams s t 0 +", 3),
            ("XREAD BLOCK 5 maxcount 1 STREAMS s +", 4),
            ("XREAD STREAMS MAXCOUNT 1", 2),
            ("XREADGROUP GROUP g c NOACK MAXSIZE 1 STREAMS s >", 4),
            ("XREADGROUP GROUP MAXSIZE MAXCOUNT STREAMS s >", 2),
            ("LMOVEM a b LEFT LEFT", 4),
            ("BLMOVEM a b LEFT LEFT 0", 4),
            ("DELEX k", 3),
            ("DELIFEQ k v", 3),
            ("DIGEST k", 3),
            ("MSETEX 1 k v", 3),
            ("INCREX k", 3),
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let argv = Argv::from(&words[..]);
            let spec = resolve(argv).expect("a command");
            assert_eq!(spec.engine_version_of(argv), version, "{command}");
        }
    }
}
