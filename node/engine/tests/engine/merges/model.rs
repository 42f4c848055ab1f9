//! A model of the documented merge rules, on plain maps.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

/// The expiry time of a key or field without a TTL.
pub const NEVER: u64 = u64::MAX;

/// Keys with their values and expiry times.
pub type State = BTreeMap<String, (ModelValue, u64)>;
type Parts = BTreeMap<String, (String, u64)>;

#[derive(Clone, Debug, PartialEq)]
pub enum ModelValue {
    Text(String),
    /// A hash, set or sorted set, tagged with its type name.
    Named(String, Parts),
    List(Vec<String>),
    /// Stream entries, each starting with a fixed-width ID.
    Stream(Vec<String>),
    Document(Json),
}

/// Returns `state` without the keys and fields that have expired by `now_ms`.
pub fn at(state: &State, now_ms: u64) -> State {
    let mut state = state.clone();
    state.retain(|_, (held, deadline_ms)| {
        let ModelValue::Named(_, parts) = held else { return *deadline_ms > now_ms };
        parts.retain(|_, part| part.1 > now_ms);
        *deadline_ms > now_ms && !parts.is_empty()
    });
    state
}

/// Returns the numbers of added, changed and removed keys.
pub fn counts(old: &State, new: &State) -> [usize; 3] {
    let only = |a: &State, b: &State| a.keys().filter(|key| !b.contains_key(*key)).count();
    let changed = new.iter().filter(|(key, is)| old.get(*key).is_some_and(|was| was != *is));
    [only(new, old), changed.count(), only(old, new)]
}

pub struct Rules {
    theirs_win: bool,
    allows_equal: bool,
    pub conflicts: BTreeSet<String>,
}

impl Rules {
    pub fn new(theirs_win: bool, allows_equal: bool) -> Rules {
        Rules { theirs_win, allows_equal, conflicts: BTreeSet::new() }
    }

    /// Merges the three sides. `stored` is the base including its expired keys.
    pub fn merge(&mut self, sides: &[State; 3], stored: &State, now_ms: u64) -> State {
        let (mut sides, mut lapsed) = (sides.clone(), stored.clone());
        lapsed.retain(|key, (held, _)| {
            if let ModelValue::Named(_, parts) = held {
                parts.retain(|_, part| part.1 > now_ms);
            }
            !matches!(held, ModelValue::Named(_, parts) if parts.is_empty())
                && sides.each_ref().map(|side| side.contains_key(key)) == [false, true, true]
        });
        sides[0].extend(lapsed.clone());
        let mut merged = State::new();
        for key in sides.iter().flat_map(State::keys).collect::<BTreeSet<_>>() {
            let values = sides.each_ref().map(|side| side.get(key).map(|it| &it.0));
            let [base, ours, theirs] = sides.each_ref().map(|side| side.get(key).map(|it| it.1));
            let whole = format!("{key} key nil");
            let held = if lapsed.contains_key(key) { None } else { self.parts(key, values) };
            let held = held.unwrap_or_else(|| self.whole(&whole, values));
            let deadline_ms = if self.conflicts.contains(&whole) && values[1] != values[2] {
                if self.theirs_win { theirs } else { ours }
            } else if base == ours {
                theirs.or(ours)
            } else if base == theirs {
                ours.or(theirs)
            } else {
                ours.max(theirs)
            };
            merged.extend(held.map(|held| (key.clone(), (held, deadline_ms.unwrap()))));
        }
        merged
    }

    fn whole<T: Clone + PartialEq>(&mut self, place: &str, sides: [Option<&T>; 3]) -> Option<T> {
        let [base, ours, theirs] = sides;
        let is_excused = ours == theirs && (ours.is_none() || self.allows_equal);
        if base != ours && base != theirs && !is_excused {
            self.conflicts.insert(place.to_owned());
            return if self.theirs_win { theirs } else { ours }.cloned();
        }
        if base == ours { theirs } else { ours }.cloned()
    }

    /// Merges a key element by element. Returns `None` if it can only be merged as a whole.
    fn parts(&mut self, key: &str, sides: [Option<&ModelValue>; 3]) -> Option<Option<ModelValue>> {
        let empty = match sides.into_iter().flatten().next()? {
            ModelValue::Text(_) => return None,
            ModelValue::Named(ty, _) => ModelValue::Named(ty.clone(), Parts::new()),
            _ if sides[1].and(sides[2]).is_none() => return None,
            ModelValue::List(_) => ModelValue::List(Vec::new()),
            ModelValue::Stream(_) => ModelValue::Stream(Vec::new()),
            ModelValue::Document(_) => ModelValue::Document(serde_json::json!({})),
        };
        match sides.map(|side| side.unwrap_or(&empty)) {
            [
                ModelValue::Named(ty, base),
                ModelValue::Named(a, ours),
                ModelValue::Named(b, theirs),
            ] => (ty == a && ty == b).then(|| self.named(key, ty, [base, ours, theirs])),
            [ModelValue::List(base), ModelValue::List(ours), ModelValue::List(theirs)] => {
                let (new, mut own) = (theirs.strip_prefix(&base[..])?, ours.iter());
                let has_all = base.iter().all(|old| own.any(|it| it == old));
                has_all.then(|| Some(ModelValue::List([&ours[..], new].concat())))
            }
            [ModelValue::Stream(base), ModelValue::Stream(ours), ModelValue::Stream(theirs)] => {
                let new = theirs.strip_prefix(&base[..])?;
                let own_first = ours.iter().find(|it| Some(*it) > base.last());
                let mut all = [&ours[..], new].concat();
                all.sort();
                (new.first() > ours.last() || new.last() < own_first)
                    .then_some(Some(ModelValue::Stream(all)))
            }
            [
                ModelValue::Document(base),
                ModelValue::Document(ours),
                ModelValue::Document(theirs),
            ] => {
                let merged = self.json(&format!("{key} path $"), [base, ours, theirs].map(Some));
                Some(merged.map(ModelValue::Document))
            }
            _ => None,
        }
    }

    fn named(&mut self, key: &str, ty: &str, sides: [&Parts; 3]) -> Option<ModelValue> {
        let (mut merged, kind) = (Parts::new(), if ty == "hash" { "field" } else { "member" });
        for name in sides.into_iter().flat_map(Parts::keys).collect::<BTreeSet<_>>() {
            let part = match sides.map(|side| side.get(name)) {
                [None, Some(a), Some(b)] if ty == "set" || ty == "zset" && a == b && a.0 == "0" => {
                    Some(a.clone())
                }
                parts => self.whole(&format!("{key} {kind} {name}"), parts),
            };
            merged.extend(part.map(|part| (name.clone(), part)));
        }
        (!merged.is_empty()).then(|| ModelValue::Named(ty.to_owned(), merged))
    }

    fn json(&mut self, place: &str, sides: [Option<&Json>; 3]) -> Option<Json> {
        let [None | Some(Json::Object(_)), Some(Json::Object(ours)), Some(Json::Object(theirs))] =
            sides
        else {
            return self.whole(place, sides);
        };
        let members = ours.keys().chain(theirs.keys()).filter_map(|name| {
            let member = self.json(&format!("{place}[\"{name}\"]"), sides.map(|it| it?.get(name)));
            Some((name.clone(), member?))
        });
        Some(Json::Object(members.collect()))
    }
}
