//! HGETALL, HKEYS, HVALS and HSCAN.

use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Encoding, Type};

use crate::base::failure::Outcome;
use crate::commands::scan_options::{ScanOptions, parse_cursor, reply_with_cursor};
use crate::keyspace::{ReadContext, Touch};
use crate::values::hashes_and_sets::Members;
use crate::values::string;
use crate::values::string_list::StringList;

/// HGETALL key
pub(crate) fn hgetall(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(hash) = cx.members(&argv[1], Type::Hash)? else {
        w.map(0);
        return Ok(());
    };
    cx.check_element_budget(hash.stored_len())?;
    w.map(hash.len() as usize);
    hash.for_each(&mut |field, value| {
        w.bulk(field);
        string::reply_value(value, w)?;
        Ok(true)
    })
}

/// HKEYS key
pub(crate) fn hkeys(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(hash) = cx.members(&argv[1], Type::Hash)? else {
        w.array(0);
        return Ok(());
    };
    cx.check_element_budget(hash.stored_len())?;
    w.array(hash.len() as usize);
    hash.for_each(&mut |field, _| {
        w.bulk(field);
        Ok(true)
    })
}

/// HVALS key
pub(crate) fn hvals(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(hash) = cx.members(&argv[1], Type::Hash)? else {
        w.array(0);
        return Ok(());
    };
    cx.check_element_budget(hash.stored_len())?;
    w.array(hash.len() as usize);
    hash.for_each(&mut |_, value| string::reply_value(value, w).map(|()| true))
}

/// HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]
///
/// A listpack is returned in a single call, as in Redis.
pub(crate) fn hscan(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let cursor = parse_cursor(&argv[2])?;
    let mut found = StringList::default();
    let Some(record) = cx.find(&argv[1], Touch::Use)? else {
        reply_with_cursor(0, &found, w);
        return Ok(());
    };
    let hash = Members::of(&cx.view, &record, Type::Hash)?;
    let options = ScanOptions::of_members(Args::new(argv, 3), Type::Hash)?;
    let stepwise = record.encoding() == Encoding::Hashtable;
    cx.check_element_budget(if stepwise {
        options.count.min(hash.len())
    } else {
        hash.stored_len()
    })?;
    let mut seen = 0;
    let mut visit = |field: &[u8], value: cairn_store::Value<'_>| {
        seen += 1;
        if options.matches(field) {
            found.push(field);
            if !options.names_only {
                found.push_value(value)?;
            }
        }
        Ok(seen < options.count)
    };
    let next = if stepwise {
        hash.scan(cursor, &mut visit)?
    } else {
        hash.for_each(&mut |field, value| visit(field, value).map(|_| true))?;
        0
    };
    reply_with_cursor(next, &found, w);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cairn_protocol::resp::Proto;

    use crate::commands::internal::encode_limits;
    use crate::commands::test::TestEngine;

    /// Fills a hash beyond the packed size limit, in neither name order nor hash order.
    fn fill_small(fixture: &mut TestEngine) -> Vec<String> {
        let names: Vec<String> = (0..128).map(|n| format!("field-{}", n * 37 % 128)).collect();
        for name in &names {
            fixture.check(&[(&format!("HSET h {name} {}", "v".repeat(64)), ":1")]);
        }
        names
    }

    fn assert_listed(fixture: &mut TestEngine, key: &str, names: &[String]) {
        let listed: String = names.iter().map(|name| format!("|${}|{name}", name.len())).collect();
        fixture.check(&[(&format!("HKEYS {key}"), &format!("*{}{listed}", names.len()))]);
    }

    #[test]
    fn small_hash_keeps_insertion_order() {
        let mut fixture = TestEngine::new();
        fixture.engine.begin_entry(crate::ENGINE_VERSION);
        let mut names = fill_small(&mut fixture);
        assert_listed(&mut fixture, "h", &names);
        fixture.check(&[
            ("HSET h field-37 other", ":0"),
            ("HEXPIRE h 1000 FIELDS 1 field-74", "*1|:1"),
            ("EXPIRE h 1000", ":1"),
            ("HDEL h field-0", ":1"),
            ("RENAME h moved", "+OK"),
            ("HINCRBY moved field-0 7", ":7"),
            ("COPY moved copied", ":1"),
            ("HGET copied field-37", "$5|other"),
        ]);
        names.rotate_left(1);
        assert_listed(&mut fixture, "moved", &names);
        assert_listed(&mut fixture, "copied", &names);
    }

    #[test]
    #[ignore = "slow"]
    fn insertion_order_survives_sequence_wraparound() {
        let mut fixture = TestEngine::new();
        fixture.engine.begin_entry(crate::ENGINE_VERSION);
        let mut names = fill_small(&mut fixture);
        for turn in 0..65_450 {
            let name = &names[turn % names.len()];
            fixture
                .check(&[(&format!("HDEL h {name}"), ":1"), (&format!("HSET h {name} v"), ":1")]);
        }
        names.rotate_left(65_450 % 128);
        assert_listed(&mut fixture, "h", &names);
    }

    #[test]
    fn all_fields_come_in_each_protocols_shape() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("HSET h a 1 b 2", ":2"),
            ("HGETALL h", "*4|$1|a|$1|1|$1|b|$1|2"),
            ("HKEYS h", "*2|$1|a|$1|b"),
            ("HVALS h", "*2|$1|1|$1|2"),
            ("HGETALL x", "*0"),
            ("HKEYS x", "*0"),
            ("HVALS x", "*0"),
        ]);
        fixture.set_proto(Proto::Resp3);
        fixture.check(&[
            ("HGETALL h", "%2|$1|a|$1|1|$1|b|$1|2"),
            ("HKEYS h", "*2|$1|a|$1|b"),
            ("HVALS h", "*2|$1|1|$1|2"),
            ("HGETALL x", "%0"),
            ("HKEYS x", "*0"),
            ("SET s v", "+OK"),
            ("HGETALL s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn scan_takes_what_redis_takes() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("HSET h a 1 b 2 ab 3", ":3"),
            ("HSCAN h 0", "*2|$1|0|*6|$1|a|$1|1|$1|b|$1|2|$2|ab|$1|3"),
            ("HSCAN h 7 MATCH a* COUNT 1", "*2|$1|0|*4|$1|a|$1|1|$2|ab|$1|3"),
            ("HSCAN h 0 novalues", "*2|$1|0|*3|$1|a|$1|b|$2|ab"),
            ("HSCAN h 0 NOVALUES MATCH a* NOVALUES", "*2|$1|0|*2|$1|a|$2|ab"),
            ("HSCAN h 0 NOSCORES", "-ERR NOSCORES option can only be used in ZSCAN"),
            ("SADD members a", ":1"),
            ("SSCAN members 0 NOVALUES", "-ERR NOVALUES option can only be used in HSCAN"),
            ("SCAN 0 NOVALUES", "-ERR NOVALUES option can only be used in HSCAN"),
            ("HSCAN x 0", "*2|$1|0|*0"),
            ("HSCAN x 0 FOO", "*2|$1|0|*0"),
            ("HSCAN x y", "-ERR invalid cursor"),
            ("HSCAN h 0 FOO", "-ERR syntax error"),
            ("HSCAN h 0 TYPE hash", "-ERR syntax error"),
            ("HSCAN h 0 COUNT 0", "-ERR syntax error"),
            ("HSCAN h 0 COUNT x", "-ERR value is not an integer or out of range"),
            ("SET s v", "+OK"),
            ("HSCAN s 0 FOO", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn scan_returns_every_stable_field() {
        let mut fixture = TestEngine::new();
        let names: BTreeSet<String> = (0..1000).map(|n| format!("field:{n}")).collect();
        for name in &names {
            fixture.run(&[b"HSET", b"h", name.as_bytes(), b"v"]);
        }
        let (mut cursor, mut seen, mut steps) = ("0".to_owned(), BTreeSet::new(), 0);
        loop {
            let reply = fixture.run(&[b"HSCAN", b"h", cursor.as_bytes(), b"COUNT", b"10"]);
            let text = String::from_utf8(reply).unwrap();
            let lines: Vec<&str> = text.split("\r\n").collect();
            seen.extend(lines[4..lines.len() - 1].chunks(4).map(|pair| pair[1].to_owned()));
            steps += 1;
            if lines[2] == "0" {
                break;
            }
            cursor = lines[2].to_owned();
            fixture.run(&[b"HSET", b"h", format!("go:{steps}").as_bytes(), b"v"]);
        }
        seen.retain(|name| name.starts_with("field:"));
        assert_eq!(seen, names);
        assert!((40..=100).contains(&steps), "{steps}");
    }

    #[test]
    fn scan_of_large_listpack_is_deferred() {
        let mut fixture = TestEngine::new();
        // Keep hashes and sets of up to 5000 members as listpacks.
        fixture.internal(|out| encode_limits(out, &[(0, 5000), (3, 5000)]));
        for n in 0..1500 {
            let name = format!("name:{n}");
            fixture.run(&[b"HSET", b"hash", name.as_bytes(), b"v"]);
            fixture.run(&[b"SADD", b"set", name.as_bytes()]);
        }
        fixture.check(&[
            ("OBJECT ENCODING hash", "$8|listpack"),
            ("OBJECT ENCODING set", "$8|listpack"),
        ]);
        assert!(fixture.defers("HSCAN hash 0 COUNT 10"));
        assert!(fixture.defers("SSCAN set 0 COUNT 10"));
    }

    #[test]
    fn large_reads_are_deferred_before_replying() {
        let mut fixture = TestEngine::new();
        let fields: Vec<String> = (0..1001).map(|n| format!("field:{n}")).collect();
        let set = format!("HSET h {} v", fields.join(" v "));
        fixture.check(&[(&set, ":1001")]);
        for command in
            ["HGETALL h", "HKEYS h", "HVALS h", "HRANDFIELD h 1001", "HRANDFIELD h -1001"]
        {
            assert!(fixture.defers(command), "{command}");
        }
        for command in ["HGET h a", "HLEN h", "HRANDFIELD h 1000", "HSCAN h 0 COUNT 100"] {
            assert!(!fixture.defers(command), "{command}");
        }
    }
}
