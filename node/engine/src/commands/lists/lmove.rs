//! Moving elements between lists, or rotating one list.

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Key;

use super::{parse_count, parse_end, pop};
use crate::base::failure::Outcome;
use crate::keyspace::{WriteContext, cost_of};
use crate::observe::events::EventName;
use crate::values::list::{End, ListEdit};

/// LMOVE source destination LEFT|RIGHT LEFT|RIGHT
pub(crate) fn lmove(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    move_element(cx, argv, parse_end(&argv[3])?, parse_end(&argv[4])?, w)
}

/// RPOPLPUSH source destination
pub(crate) fn rpoplpush(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    move_element(cx, argv, End::Right, End::Left, w)
}

fn move_element(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    from_end: End,
    to_end: End,
    w: &mut Writer<'_>,
) -> Outcome {
    let (from, to) = (cx.key(&argv[1]), cx.key(&argv[2]));
    let element = cx.read_list(&from, |list| {
        let mut element = Vec::new();
        list.walk_from_end(from_end, 1, &mut |_, value| {
            element = value.to_vec()?;
            Ok(false)
        })?;
        Ok(element)
    })?;
    let Some(element) = element else {
        w.null();
        return Ok(());
    };
    transfer(cx, (&from, from_end), (&to, to_end), std::slice::from_ref(&element))?;
    w.bulk(&element);
    Ok(())
}

/// LMOVEM source destination LEFT|RIGHT LEFT|RIGHT [COUNT|EXACTLY count OBO|BULK]
pub(crate) fn lmovem(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (from_end, to_end) = (parse_end(&argv[3])?, parse_end(&argv[4])?);
    let is = |at: usize, option: &[u8]| {
        argv.get(at).is_some_and(|word| word.eq_ignore_ascii_case(option))
    };
    let (is_exact, keeps_order) = (is(5, b"EXACTLY"), is(7, b"BULK"));
    let wanted = match argv.len() {
        5 => 1,
        8 if (is_exact || is(5, b"COUNT")) && (keeps_order || is(7, b"OBO")) => {
            parse_count(&argv[6], 1, "ERR count should be greater than 0")?
        }
        _ => return Err(WireError::Syntax.into()),
    };
    let (from, to, mut elements) = (cx.key(&argv[1]), cx.key(&argv[2]), Vec::new());
    cx.read_list(&from, |list| {
        let taken = if is_exact && list.len() < wanted { 0 } else { wanted };
        list.walk_from_end(from_end, taken, &mut |_, element| {
            elements.push(element.to_vec()?);
            Ok(true)
        })
    })?;
    if elements.is_empty() {
        w.null_array();
        return Ok(());
    }
    // Popping and pushing at the same end reverses the elements.
    if keeps_order && from_end == to_end {
        elements.reverse();
    }
    transfer(cx, (&from, from_end), (&to, to_end), &elements)?;
    // Reply with the elements in destination order.
    if to_end == End::Left {
        elements.reverse();
    }
    w.array(elements.len());
    elements.iter().for_each(|element| w.bulk(element));
    Ok(())
}

/// Pushes `elements` onto the destination one at a time, and pops the same number from the source.
fn transfer(
    cx: &mut WriteContext<'_>,
    (from, from_end): (&Key<'_>, End),
    (to, to_end): (&Key<'_>, End),
    elements: &[Vec<u8>],
) -> Outcome {
    // Redis does not count moved integers towards the listpack size.
    let texts = elements.iter().filter(|element| parse_i64(element).is_none());
    let (count, bytes) = (elements.len() as u64, texts.map(|text| text.len() as u64).sum());
    let (limit, cost) = (cx.limits.list(), cost_of(elements.iter().map(Vec::as_slice)));
    let push = |list: &mut ListEdit<'_, '_>| {
        list.before_grow(limit, count, bytes)?;
        elements.iter().try_for_each(|element| list.push(to_end, element))
    };
    cx.set_event(if to_end == End::Left { EventName::LPUSH } else { EventName::RPUSH });
    if from.bytes != to.bytes {
        cx.change_list(to, cost, push)?;
        return pop::remove(cx, from, from_end, count);
    }
    cx.change_list(to, cost, |list| {
        list.pop(from_end, count)?;
        push(list)?;
        list.after_shrink(limit)
    })?;
    cx.emit_event(&pop::pop_event(from_end), to);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    #[test]
    fn an_element_moves() {
        let mut fixture = TestEngine::new();
        let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        fixture.check(&[
            ("RPUSH l a b c", ":3"),
            ("LMOVE l m LEFT RIGHT", "$1|a"),
            ("LMOVE l m right left", "$1|c"),
            ("LRANGE m 0 -1", "*2|$1|c|$1|a"),
            ("RPOPLPUSH l m", "$1|b"),
            ("EXISTS l", ":0"),
            ("RPOPLPUSH l m", "$-1"),
            ("LMOVE l m LEFT UP", "-ERR syntax error"),
            ("LMOVE m m LEFT RIGHT", "$1|b"),
            ("RPOPLPUSH m m", "$1|b"),
            ("LRANGE m 0 -1", "*3|$1|b|$1|c|$1|a"),
            ("SET s v", "+OK"),
            ("LMOVE m s LEFT LEFT", wrong_type),
            ("LMOVE s m LEFT LEFT", wrong_type),
            ("LMOVE nosuch s LEFT LEFT", "$-1"),
            ("LLEN m", ":3"),
            ("RPUSH one x", ":1"),
            ("EXPIRE one 10", ":1"),
            ("LMOVE one one LEFT LEFT", "$1|x"),
            ("TTL one", ":10"),
        ]);
    }
}
