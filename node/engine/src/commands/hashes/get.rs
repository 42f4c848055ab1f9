//! Reading single fields.

use std::collections::BTreeSet;

use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Key, Type};

use crate::base::failure::Outcome;
use crate::keyspace::{ReadContext, WriteContext};
use crate::values::fields_clause::FieldsClause;
use crate::values::string;

/// HGET key field
pub(crate) fn hget(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let hash = cx.members(&argv[1], Type::Hash)?;
    let value = hash.as_ref().map(|hash| hash.get(&argv[2])).transpose()?.flatten();
    match value {
        Some(value) => string::reply_value(value, w)?,
        None => w.null(),
    }
    Ok(())
}

/// HMGET key field [field ...]
pub(crate) fn hmget(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    cx.check_element_budget(argv.len() as u64)?;
    let hash = cx.members(&argv[1], Type::Hash)?;
    w.array(argv.len() - 2);
    for field in argv.iter().skip(2) {
        match hash.as_ref().map(|hash| hash.get(field)).transpose()?.flatten() {
            Some(value) => string::reply_value(value, w)?,
            None => w.null(),
        }
    }
    Ok(())
}

/// HLEN key
pub(crate) fn hlen(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let hash = cx.members(&argv[1], Type::Hash)?;
    w.int(hash.map_or(0, |hash| hash.len() as i64));
    Ok(())
}

/// HEXISTS key field
pub(crate) fn hexists(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let hash = cx.members(&argv[1], Type::Hash)?;
    let there = hash.map(|hash| hash.contains(&argv[2])).transpose()?;
    w.int(there.unwrap_or(false).into());
    Ok(())
}

/// HSTRLEN key field
pub(crate) fn hstrlen(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let hash = cx.members(&argv[1], Type::Hash)?;
    let value = hash.as_ref().map(|hash| hash.get(&argv[2])).transpose()?.flatten();
    w.int(value.map_or(0, |value| value.len() as i64));
    Ok(())
}

/// Replies with each field's value before the command modifies it. If `should_delete` is set,
/// the fields are being deleted, so a repeated field yields null.
pub(super) fn reply_values(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    fields: FieldsClause<'_>,
    should_delete: bool,
    w: &mut Writer<'_>,
) -> Outcome {
    w.array(fields.len());
    let found = cx.read_members(key, Type::Hash, |hash| {
        let mut named = BTreeSet::new();
        for field in fields.names() {
            match hash.get(field)? {
                Some(value) if !should_delete || named.insert(field) => {
                    string::reply_value(value, w)?
                }
                _ => w.null(),
            }
        }
        Ok(())
    })?;
    if found.is_none() {
        fields.names().for_each(|_| w.null());
    }
    Ok(())
}

/// HGETDEL key FIELDS numfields field [field ...]
pub(crate) fn hgetdel(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    cx.read_members(&key, Type::Hash, |_| Ok(()))?;
    let fields = FieldsClause::parse_exact(argv)?;
    reply_values(cx, &key, fields, true, w)?;
    cx.remove_members(&key, Type::Hash, fields.names())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    #[test]
    fn missing_keys_and_fields() {
        let mut fixture = TestEngine::new();
        let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        fixture.check(&[
            ("HSET h a 1 empty-next 2", ":2"),
            ("HGET h a", "$1|1"),
            ("HGET h b", "$-1"),
            ("HGET x a", "$-1"),
            ("HMGET x a b", "*2|$-1|$-1"),
            ("HLEN h", ":2"),
            ("HLEN x", ":0"),
            ("HEXISTS h a", ":1"),
            ("HEXISTS h 1", ":0"),
            ("HEXISTS x a", ":0"),
            ("HSTRLEN h a", ":1"),
            ("HSTRLEN h b", ":0"),
            ("HSTRLEN x a", ":0"),
            ("SET s v", "+OK"),
            ("HGET s a", wrong_type),
            ("HMGET s a", wrong_type),
            ("HLEN s", wrong_type),
            ("HEXISTS s a", wrong_type),
            ("HSTRLEN s a", wrong_type),
        ]);
    }

    #[test]
    fn works_with_a_long_key() {
        let mut fixture = TestEngine::new();
        let long = vec![b'k'; 15_000];
        for n in 0..60 {
            fixture.run(&[b"HSET", &long, format!("field:{n}").as_bytes(), b"v"]);
        }
        assert_eq!(fixture.run(&[b"HLEN", &long]), b":60\r\n");
        assert_eq!(fixture.run(&[b"HGET", &long, b"field:59"]), b"$1\r\nv\r\n");
        assert_eq!(fixture.run(&[b"HDEL", &long, b"field:0"]), b":1\r\n");
        assert_eq!(fixture.run(&[b"RENAME", &long, b"h"]), b"+OK\r\n");
        fixture.check(&[("HLEN h", ":59"), ("HGET h field:1", "$1|v")]);
    }
}
