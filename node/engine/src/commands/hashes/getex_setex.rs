//! HGETEX and HSETEX: read or write fields and change their TTLs.

use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Store;

use super::edit::plan;
use super::expire::{
    ExpireCondition, SECOND_MS, check_type, duplicate_fields_error, missing_fields_error,
    set_field_expiry, unknown_argument_error,
};
use super::get::reply_values;
use crate::base::expiry::has_passed;
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::observe::events::EventName;
use crate::values::fields_clause::{self, FieldsClause};
use crate::values::hash;
use crate::values::hashes_and_sets::Members;

/// The TTL option of HSETEX and HGETEX.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TtlOption {
    /// No option: HGETEX keeps TTLs, HSETEX clears them.
    Unspecified,
    Expiry(u64),
    Persist,
    Keep,
}

/// The options of HSETEX and HGETEX.
struct Options<'a> {
    until: TtlOption,
    /// Whether the key must exist (XX) or must not (NX).
    key_exists: Option<bool>,
    /// Whether all fields must exist (FXX) or none may (FNX).
    fields_exist: Option<bool>,
    fields: FieldsClause<'a>,
}

impl<'a> Options<'a> {
    fn parse(argv: Argv<'a>, now_ms: u64, command: CommandId) -> Outcome<Options<'a>> {
        let (sets, name) = (command == CommandId::HSetEx, command.spec().name);
        let (mut until, mut fields) = (TtlOption::Unspecified, None);
        let (mut key_exists, mut fields_exist) = (None, None);
        let one_of = if sets {
            "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
        } else {
            "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified"
        };
        let times = [
            (&b"EX"[..], SECOND_MS, now_ms),
            (b"PX", 1, now_ms),
            (b"EXAT", SECOND_MS, 0),
            (b"PXAT", 1, 0),
        ];
        let mut at = 2;
        while at < argv.len() {
            let word = &argv[at];
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            at += 1;
            if is(b"FIELDS") {
                if fields.is_some() {
                    return Err(duplicate_fields_error());
                }
                if at == argv.len() {
                    return Err(WireError::WrongArity(name).into());
                }
                let width = if sets { 2 } else { 1 };
                let named =
                    FieldsClause::parse_at(argv, at - 1, width, "ERR invalid number of fields")?;
                at = fields.insert(named).end();
            } else if let Some(&(_, unit_ms, from_ms)) = times.iter().find(|(name, ..)| is(name)) {
                if until != TtlOption::Unspecified {
                    return Err(Failure::reply(one_of));
                }
                let time = argv.get(at).ok_or(Failure::reply("ERR missing expire time"))?;
                until = TtlOption::Expiry(fields_clause::parse_expiry_ms(
                    time, unit_ms, from_ms, name,
                )?);
                at += 1;
            } else if sets && is(b"KEEPTTL") || !sets && is(b"PERSIST") {
                if until != TtlOption::Unspecified {
                    return Err(Failure::reply(one_of));
                }
                until = if sets { TtlOption::Keep } else { TtlOption::Persist };
            } else if sets && (is(b"FXX") || is(b"FNX")) {
                if fields_exist.is_some() {
                    return Err(Failure::reply(
                        "ERR Only one of FXX or FNX arguments can be specified",
                    ));
                }
                fields_exist = Some(is(b"FXX"));
            } else if sets && (is(b"XX") || is(b"NX")) {
                if key_exists.is_some_and(|exists| exists != is(b"XX")) {
                    return Err(WireError::Syntax.into());
                }
                key_exists = Some(is(b"XX"));
            } else {
                return Err(unknown_argument_error(word));
            }
        }
        Ok(Options {
            until,
            key_exists,
            fields_exist,
            fields: fields.ok_or(missing_fields_error())?,
        })
    }
}

/// HGETEX key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds |
/// PERSIST] FIELDS numfields field [field ...]
pub(crate) fn hgetex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    check_type(cx, &key)?;
    let Options { until, fields, .. } = Options::parse(argv, cx.now_ms, CommandId::HGetEx)?;
    let deadline_ms = match until {
        TtlOption::Expiry(deadline_ms) => Some(deadline_ms),
        _ => None,
    };
    reply_values(cx, &key, fields, has_passed(deadline_ms, cx.now_ms), w)?;
    if until != TtlOption::Unspecified {
        set_field_expiry(cx, &key, fields, deadline_ms, ExpireCondition::Always)?;
    }
    Ok(())
}

/// HSETEX key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds |
/// PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]
pub(crate) fn hsetex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Options { until, key_exists, fields_exist, fields } =
        Options::parse(argv, cx.now_ms, CommandId::HSetEx)?;
    let key = cx.key(&argv[1]);
    let is_past = matches!(until, TtlOption::Expiry(at) if has_passed(Some(at), cx.now_ms));
    let (mut cost, limit) = (0u64, cx.limits.hash());
    for (field, value) in fields.pairs() {
        hash::check_name("a field", field)?;
        cost = cost.saturating_add(Store::expiring_cost(field.len(), value.len() as u64));
    }
    let large = fields.len() as u64 > limit.entries
        || fields.pairs().any(|(field, value)| limit.is_long(field) || limit.is_long(value));
    let may_set = |hash: &Members<'_>| {
        if key_exists.is_some_and(|exists| exists != (hash.len() > 0)) {
            return Ok(false);
        }
        let Some(fields_exist) = fields_exist else { return Ok(true) };
        for field in fields.names() {
            if hash.contains(field)? != fields_exist {
                return Ok(false);
            }
        }
        Ok(true)
    };
    let before = cx.event_mark();
    if is_past {
        cx.set_event(EventName::HDEL);
    }
    let plan = plan(if is_past { 0 } else { cost });
    let set = cx.change_members(
        &key,
        plan,
        |hash| Ok((!may_set(hash)?).then_some(false)),
        |hash| {
            if !hash.read(may_set)? {
                return Ok((false, false));
            }
            let mut changed = !is_past;
            for (field, value) in fields.pairs() {
                match until {
                    // The field would expire immediately.
                    _ if is_past => changed |= hash.remove(field)?,
                    TtlOption::Expiry(deadline_ms) => {
                        hash.put_with_expiry(field, value, deadline_ms)?;
                    }
                    TtlOption::Keep => {
                        hash.put_keep_ttl(field, value)?;
                    }
                    TtlOption::Unspecified | TtlOption::Persist => {
                        hash.put(field, value)?;
                    }
                }
            }
            if !is_past {
                hash::update_encoding(limit, hash, large);
            }
            Ok((true, changed))
        },
    )?;
    if set && is_past {
        let behind = cx.event_mark();
        cx.emit_event(&EventName::HSET, &key);
        cx.reorder_events(before, behind);
    } else if set && matches!(until, TtlOption::Expiry(_)) {
        cx.emit_event(&EventName::HEXPIRE, &key);
    }
    w.int(set.into());
    Ok(())
}
