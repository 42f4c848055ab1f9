//! Setting, clearing and reporting the TTLs of hash fields.

use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Key, Store, Type};

use super::edit::plan;
use crate::base::expiry::has_passed;
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{ReadContext, WriteContext};
use crate::observe::events::EventName;
use crate::values::fields_clause::{self, FieldsClause};
use crate::values::hashes_and_sets::Members;

/// Reply for a missing field.
const NO_FIELD: i64 = -2;
/// Reply for a field without a TTL.
const NO_TTL: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const DONE: i64 = 1;
/// Reply for a field whose new expiry time is in the past.
const DELETED: i64 = 2;

pub(super) const SECOND_MS: i64 = 1000;

/// HTTL key FIELDS numfields field [field ...]
pub(crate) fn httl(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    reply_expiry(cx, argv, w, |deadline, now| (deadline - now).div_ceil(1000))
}

/// HPTTL key FIELDS numfields field [field ...]
pub(crate) fn hpttl(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    reply_expiry(cx, argv, w, |deadline, now| deadline - now)
}

/// HEXPIRETIME key FIELDS numfields field [field ...]
pub(crate) fn hexpiretime(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    reply_expiry(cx, argv, w, |deadline, _| deadline.div_ceil(1000))
}

/// HPEXPIRETIME key FIELDS numfields field [field ...]
pub(crate) fn hpexpiretime(
    cx: &mut ReadContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    reply_expiry(cx, argv, w, |deadline, _| deadline)
}

/// Replies with `f(expiry time, now)` for each field.
fn reply_expiry(
    cx: &mut ReadContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
    f: impl Fn(u64, u64) -> u64,
) -> Outcome {
    let hash = cx.members(&argv[1], Type::Hash)?;
    let fields = FieldsClause::parse_exact(argv)?;
    cx.check_element_budget(fields.len() as u64)?;
    w.array(fields.len());
    for field in fields.names() {
        let deadline = hash.as_ref().map(|hash| hash.expiry_of(field)).transpose()?.flatten();
        w.int(match deadline {
            None => NO_FIELD,
            Some(None) => NO_TTL,
            Some(Some(deadline_ms)) => f(deadline_ms, cx.now_ms) as i64,
        });
    }
    Ok(())
}

/// HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) fn hexpire(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    expire(cx, argv, w, (SECOND_MS, cx.now_ms), CommandId::HExpire)
}

/// HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) fn hpexpire(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    expire(cx, argv, w, (1, cx.now_ms), CommandId::HPExpire)
}

/// HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) fn hexpireat(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    expire(cx, argv, w, (SECOND_MS, 0), CommandId::HExpireAt)
}

/// HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
pub(crate) fn hpexpireat(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    expire(cx, argv, w, (1, 0), CommandId::HPExpireAt)
}

fn expire(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
    (unit_ms, from_ms): (i64, u64),
    command: CommandId,
) -> Outcome {
    let key = cx.key(&argv[1]);
    check_type(cx, &key)?;
    let deadline_ms =
        fields_clause::parse_expiry_ms(&argv[2], unit_ms, from_ms, command.spec().name)?;
    let (only_if, fields) = parse_expire(argv)?;
    let replies = set_field_expiry(cx, &key, fields, Some(deadline_ms), only_if)?;
    w.array(replies.len());
    replies.into_iter().for_each(|reply| w.int(reply));
    Ok(())
}

/// Checks the key's type. As in Redis, WRONGTYPE takes precedence over argument errors.
pub(super) fn check_type(cx: &mut WriteContext<'_>, key: &Key<'_>) -> Outcome {
    cx.read_members(key, Type::Hash, |_| Ok(())).map(|_| ())
}

/// The condition for changing a field's TTL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpireCondition {
    Always,
    /// NX: the field has no TTL.
    None,
    /// XX: the field has a TTL.
    Some,
    /// GT: the field has a TTL, and the new one is longer.
    Later,
    /// LT: the field has no TTL, or the new one is shorter.
    Earlier,
}

impl ExpireCondition {
    fn holds(self, old: Option<u64>, new: u64) -> bool {
        match self {
            ExpireCondition::Always => true,
            ExpireCondition::None => old.is_none(),
            ExpireCondition::Some => old.is_some(),
            ExpireCondition::Later => old.is_some_and(|old| new > old),
            ExpireCondition::Earlier => old.is_none_or(|old| new < old),
        }
    }
}

/// Options may come before or after the fields.
fn parse_expire(argv: Argv<'_>) -> Outcome<(ExpireCondition, FieldsClause<'_>)> {
    let (mut only_if, mut fields, mut conditions) = (ExpireCondition::Always, None, 0u8);
    let mut at = 3;
    while at < argv.len() {
        let (condition, bit) = match &argv[at] {
            word if word.eq_ignore_ascii_case(b"FIELDS") => {
                if fields.is_some() {
                    return Err(duplicate_fields_error());
                }
                if at + 2 >= argv.len() {
                    return Err(Failure::reply(
                        "ERR FIELDS requires at least numfields and one field argument",
                    ));
                }
                let not_positive = "ERR Parameter `numFields` should be greater than 0";
                at = fields.insert(FieldsClause::parse_at(argv, at, 1, not_positive)?).end();
                continue;
            }
            word if word.eq_ignore_ascii_case(b"NX") => (ExpireCondition::None, 1),
            word if word.eq_ignore_ascii_case(b"XX") => (ExpireCondition::Some, 2),
            word if word.eq_ignore_ascii_case(b"GT") => (ExpireCondition::Later, 4),
            word if word.eq_ignore_ascii_case(b"LT") => (ExpireCondition::Earlier, 8),
            other => return Err(unknown_argument_error(other)),
        };
        only_if = condition;
        conditions |= bit;
        at += 1;
    }
    let fields = fields.ok_or(missing_fields_error())?;
    if conditions.count_ones() > 1 {
        return Err(Failure::reply("ERR Multiple condition flags specified"));
    }
    Ok((only_if, fields))
}

pub(super) fn duplicate_fields_error() -> Failure {
    Failure::reply("ERR FIELDS keyword specified multiple times")
}

pub(super) fn missing_fields_error() -> Failure {
    Failure::reply("ERR missing FIELDS argument")
}

pub(super) fn unknown_argument_error(argument: &[u8]) -> Failure {
    let shown = argument.split(|&b| b == 0).next().unwrap_or_default();
    let text = String::from_utf8_lossy(shown);
    Failure::Reply(WireError::Custom(format!("ERR unknown argument: {text}")))
}

/// Sets or clears the fields' expiry times, and returns each field's reply code.
pub(super) fn set_field_expiry(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    fields: FieldsClause<'_>,
    deadline_ms: Option<u64>,
    only_if: ExpireCondition,
) -> Outcome<Vec<i64>> {
    let is_past = has_passed(deadline_ms, cx.now_ms);
    cx.set_event(match deadline_ms {
        None => EventName::HPERSIST,
        Some(_) if is_past => EventName::HDEL,
        Some(_) => EventName::HEXPIRE,
    });
    let cost = if deadline_ms.is_some() && !is_past { cost_of(cx, key, fields)? } else { 0 };
    let none_is_there = |hash: &Members<'_>| {
        for field in fields.names() {
            if hash.contains(field)? {
                return Ok(None);
            }
        }
        Ok(Some(vec![NO_FIELD; fields.len()]))
    };
    cx.change_members(key, plan(cost), none_is_there, |hash| {
        let (mut replies, mut changed) = (Vec::with_capacity(fields.len()), false);
        for field in fields.names() {
            let reply = match (hash.read(|hash| hash.expiry_of(field))?, deadline_ms) {
                (None, _) => NO_FIELD,
                (Some(None), None) => NO_TTL,
                (Some(old), Some(new)) if !only_if.holds(old, new) => CONDITION_NOT_MET,
                (Some(_), Some(_)) if is_past => {
                    hash.remove(field)?;
                    DELETED
                }
                (Some(_), new) => {
                    hash.set_expiry_of(field, new)?;
                    DONE
                }
            };
            changed |= reply > CONDITION_NOT_MET;
            replies.push(reply);
        }
        Ok((replies, changed))
    })
}

/// Returns an upper bound on the bytes that adding TTLs to the fields takes.
fn cost_of(cx: &mut WriteContext<'_>, key: &Key<'_>, fields: FieldsClause<'_>) -> Outcome<u64> {
    let cost = cx.read_members(key, Type::Hash, |hash| {
        let mut cost = 0;
        for field in fields.names() {
            if let Some(value) = hash.get(field)? {
                let (name_len, value_len) = (field.len(), value.len());
                cost += Store::expiring_cost(name_len, value_len)
                    .saturating_sub(Store::member_cost(name_len, value_len));
            }
        }
        Ok(cost)
    })?;
    Ok(cost.unwrap_or(0))
}

/// HPERSIST key FIELDS numfields field [field ...]
pub(crate) fn hpersist(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    check_type(cx, &key)?;
    let replies = set_field_expiry(
        cx,
        &key,
        FieldsClause::parse_exact(argv)?,
        None,
        ExpireCondition::Always,
    )?;
    w.array(replies.len());
    replies.into_iter().for_each(|reply| w.int(reply));
    Ok(())
}

#[cfg(test)]
mod tests;
