//! CAIRN.DB CHANGES: the old and new values of one key. The key is an argument, so ACL key patterns
//! apply.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Record, Value};

use super::compare::{parse_comparison_target, peek_key};
use super::{bulk_or_null, field, parse_unsigned};
use crate::base::failure::Outcome;
use crate::keyspace::ReadContext;
use crate::values::diff::each_change;
use crate::values::typed::TypedValue;

/// Default number of changes per page, and the size at which a page ends regardless of LIMIT.
const COUNT_DEFAULT: u64 = 1000;
const PAGE_BYTES: usize = 64 << 20;

/// CAIRN.DB CHANGES key (SNAPSHOT name | DB db | BASE) [LIMIT offset count] [MAXLEN bytes]
pub(crate) fn changes(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut args = Args::new(argv, 3);
    let (other, mut wanted, mut len_max) =
        (parse_comparison_target(cx, &mut args)?, 0..COUNT_DEFAULT, u64::MAX);
    while !args.is_empty() {
        if let Some(offset) = args.keyword_with_value("LIMIT") {
            let offset = parse_unsigned(offset)?;
            wanted = offset..offset + parse_unsigned(args.take()?)?;
        } else {
            len_max = parse_unsigned(args.keyword_with_value("MAXLEN").ok_or(WireError::Syntax)?)?;
        }
    }
    let records = [peek_key(cx, other, &argv[2])?, peek_key(cx, cx.db, &argv[2])?];
    let records = records.each_ref().map(Option::as_ref);
    for record in records.into_iter().flatten() {
        cx.check_scan_budget(record.bytes())?;
        cx.check_element_budget(TypedValue::of(&cx.view, record)?.len())?;
    }
    let (mut page, mut listed, mut count) = (Vec::new(), 0, 0);
    let mut rows = Writer::new(&mut page, w.proto());
    each_change(&cx.view, records, &mut |part, values| {
        if wanted.contains(&count) && rows.position() < PAGE_BYTES {
            rows.array(3);
            bulk_or_null(&mut rows, part);
            values.into_iter().try_for_each(|value| reply_truncated(value, len_max, &mut rows))?;
            listed += 1;
        }
        count += 1;
        Ok(())
    })?;
    w.map(6);
    describe(records, w);
    field(w, "count", count);
    w.bulk(b"changes");
    w.array(listed);
    w.raw(&page);
    Ok(())
}

fn describe(records: [Option<&Record<'_>>; 2], w: &mut Writer<'_>) {
    for (name, record) in [b"old-type", b"new-type"].into_iter().zip(records) {
        w.bulk(name);
        w.bulk(record.map_or("none", |record| record.ty().name(record.encoding())).as_bytes());
    }
    for (name, record) in [b"old-deadline-ms", b"new-deadline-ms"].into_iter().zip(records) {
        w.bulk(name);
        w.int(record.and_then(Record::deadline_ms).map_or(-1, |ms| ms as i64));
    }
}

fn reply_truncated(value: Option<Value<'_>>, len_max: u64, w: &mut Writer<'_>) -> Outcome {
    let Some(value) = value else {
        w.null();
        return Ok(());
    };
    let len = value.len().min(len_max);
    w.bulk_header(len as usize);
    value.read(0..len, |chunk| w.raw(chunk))?;
    w.end_bulk();
    Ok(())
}
