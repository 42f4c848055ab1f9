//! Commands on one or all databases, which are broadcast to every shard with keys there.

use cairn_host::backoff::Backoff;
use cairn_host::{clock, entropy};
use cairn_protocol::WireError;
use cairn_protocol::command::spec::Merge;
use cairn_protocol::command::{CommandId, Flags, Spec};
use cairn_protocol::compat::Rule;
use cairn_protocol::number::{parse_i64, parse_u64};
use cairn_protocol::resp::frame::{elements, reply_end};
use cairn_protocol::resp::{Argv, Limits, Proto, Value, ValueDecoder, Writer};
use cairn_protocol::slot::SLOTS;
use cairn_protocol::slot_map::Unit;
use cairn_replica::batch::error_code;
use cairn_store::databases::unit_at;
use cairn_store::{CursorForm, cursor_at};

use super::super::router::UnknownOutcome;
use super::super::{RoutingTable, ShardRoute};
use super::{CommandPart, Fanout, MIGRATION_TIMEOUT, MergedReply, ShardReply};

impl Fanout<'_> {
    pub(super) fn cursor_form(&self) -> CursorForm {
        let version = self.shards.first().replica().engine_version();
        CursorForm { is_short: Rule::ShortCursors.is_in(version) }
    }

    /// Returns the slot of a cursor in the selected database, which must be sharded.
    fn slot_at(&self, cursor: u64) -> Option<Unit> {
        let slot = unit_at(CursorForm::key_position(cursor)).filter(|unit| unit.is_slot())?;
        Unit::in_series(self.db.try_into().ok()?, slot.get())
    }

    /// Runs a command on every shard with keys of the selected database, and merges the replies.
    pub(super) async fn ask_database(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
        merge: Merge,
    ) -> Result<MergedReply, UnknownOutcome> {
        match merge {
            Merge::Cursor if spec.id == CommandId::ClusterScan => {
                let page = self.scan_with_groups(argv).await?;
                Ok(page.map_or_else(MergedReply::Refused, MergedReply::One))
            }
            Merge::Cursor => self.scan(spec, argv).await,
            Merge::Any => self.random_key(spec, argv).await,
            _ if self.needs_census(spec) => self.take_census(spec, argv, merge).await,
            Merge::Catalogue if spec.id == CommandId::DbInfo => self.describe_database(argv).await,
            Merge::Catalogue => self.look_up(spec, argv).await,
            _ => {
                let routes = self.shards.table().routes_of(self.db).cloned().collect();
                self.broadcast(spec, argv, self.select_shards(spec, routes), merge).await
            }
        }
    }

    /// Executes the same command on several shards.
    pub(super) async fn broadcast(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
        routes: Vec<ShardRoute>,
        merge: Merge,
    ) -> Result<MergedReply, UnknownOutcome> {
        let words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        let mut parts: Vec<CommandPart> =
            routes.iter().map(|route| CommandPart::of(route, &words)).collect();
        let mut replies = self.ask_all(spec, &parts).await?;
        // Retry shards that were blocked by a migration cutover.
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while start.elapsed() < MIGRATION_TIMEOUT {
            let needs_retry = |(answered, _): &(ShardReply, CommandPart)| answered.is_wrong_shard;
            let (mut again, over): (Vec<_>, Vec<_>) =
                replies.into_iter().zip(parts).partition(needs_retry);
            (replies, parts) = over.into_iter().unzip();
            // A retired shard has nothing to add to the replies of the others, and neither has one
            // whose database has become whole elsewhere.
            let has_left = |route: &ShardRoute| {
                matches!(merge, Merge::Sum | Merge::Concat)
                    && !self.shards.table().map.shards_of(self.db).contains(&route.shard())
                    || route.locator().is_retired()
            };
            again.retain(|(_, part)| replies.is_empty() || !has_left(&part.route));
            if again.is_empty() {
                break;
            }
            backoff.wait().await;
            let again: Vec<CommandPart> = again.into_iter().map(|(_, part)| part).collect();
            replies.extend(self.ask_all(spec, &again).await?);
            parts.extend(again);
        }
        let replies: Vec<Vec<u8>> = replies.into_iter().map(|answered| answered.reply).collect();
        Ok(match not_executed(&replies).filter(|_| spec.flags.contains(Flags::WRITE)) {
            Some(error) => MergedReply::One(error.clone()),
            None if spec.id == CommandId::ScriptExists => exists_anywhere(replies),
            // The reply of a shard that runs a script is the longest.
            None if spec.id == CommandId::FunctionStats => {
                let stats = replies.iter().filter(|reply| !reply.starts_with(b"-"));
                let longest = stats.max_by_key(|reply| reply.len()).or(replies.first());
                MergedReply::One(longest.cloned().unwrap_or_default())
            }
            None => merged(merge, replies),
        })
    }

    /// SCAN on a sharded database: visits the shards in slot order. The cursor encodes the slot,
    /// and thus the shard. Also scans the list of databases.
    async fn scan(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<MergedReply, UnknownOutcome> {
        let mut words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        let is_list = spec.id == CommandId::DbList;
        let cursor = parse_u64(&argv[1 + usize::from(is_list)]);
        let only_locally_led = self.only_locally_led && !is_list;
        let unit_of = |cursor| match is_list {
            true => unit_at(self.cursor_form().database_position(cursor)),
            false => self.slot_at(cursor),
        };
        let Some((mut unit, cursor)) = cursor.and_then(unit_of).zip(cursor) else {
            return Ok(MergedReply::Refused(WireError::InvalidCursor));
        };
        if only_locally_led {
            let from = self.next_selected_cursor(&self.shards.table(), cursor);
            let Some((next, from)) = from.and_then(|from| self.slot_at(from).zip(Some(from)))
            else {
                return Ok(MergedReply::Page(0, b"*0\r\n".to_vec()));
            };
            (unit, words[1]) = (next, from.to_string().into_bytes());
        }
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        loop {
            let table = self.shards.table();
            if !is_list && !table.map.sharded().contains(self.db) {
                unit = Unit::of_family(self.db);
            }
            let route = table.route(table.holder(unit)).ok_or(UnknownOutcome)?;
            let answered = if !is_list && table.map.groups().has_any(self.db) {
                let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                match self.scan_with_groups(Argv::from(&words[..])).await? {
                    Ok(reply) => Some(ShardReply { reply, is_wrong_shard: false }),
                    Err(refusal) => return Ok(MergedReply::Refused(refusal)),
                }
            } else {
                self.ask_all(spec, &[CommandPart::of(route, &words)]).await?.into_iter().next()
            };
            let ShardReply { reply, is_wrong_shard } = answered.unwrap_or_default();
            // At the end of its slot range, a shard returns the cursor at which the next shard
            // starts.
            if !is_wrong_shard {
                return Ok(match only_locally_led {
                    true => self.with_selected_cursor(&table, reply),
                    false => MergedReply::One(reply),
                });
            }
            table.record_misroute(unit, route.shard());
            if start.elapsed() > MIGRATION_TIMEOUT {
                return Ok(MergedReply::Refused(WireError::TryAgain));
            }
            backoff.wait().await;
        }
    }

    /// Advances `cursor` to the next slot of a selected shard. Returns `None` at the end.
    fn next_selected_cursor(&self, table: &RoutingTable, cursor: u64) -> Option<u64> {
        let at = self.slot_at(cursor)?;
        let routes =
            self.select_shards(CommandId::Scan.spec(), table.routes_of(self.db).cloned().collect());
        let is_selected =
            |unit: &Unit| routes.iter().any(|route| route.shard() == table.holder(*unit));
        let unit = (at.get()..SLOTS)
            .filter_map(|slot| Unit::in_series(at.series(), slot))
            .find(is_selected)?;
        let start = self.cursor_form().of_keys(cursor_at(u64::from(unit.get()), 0));
        Some(if unit == at { cursor } else { start })
    }

    /// Rewrites a SCAN reply's cursor to skip unselected shards.
    fn with_selected_cursor(&self, table: &RoutingTable, reply: Vec<u8>) -> MergedReply {
        let page = elements(&reply).filter(|(count, _)| *count == 2);
        let Some((page, end)) = page.and_then(|(_, page)| Some((page, reply_end(page)?))) else {
            return MergedReply::One(reply);
        };
        let cursor = page[..end].split(|byte| *byte == b'\n').nth(1);
        let cursor = cursor.and_then(|text| parse_u64(text.trim_ascii_end())).filter(|at| *at > 0);
        let next = cursor.and_then(|cursor| self.next_selected_cursor(table, cursor)).unwrap_or(0);
        MergedReply::Page(next, page[end..].to_vec())
    }

    /// RANDOMKEY on a sharded database: picks a shard weighted by its key count.
    async fn random_key(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<MergedReply, UnknownOutcome> {
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while start.elapsed() < MIGRATION_TIMEOUT {
            let routes = self.select_shards(spec, self.database_routes());
            let part = |route, name: &[u8]| CommandPart::of(route, &[name.to_vec()]);
            let sized = Vec::from_iter(routes.iter().map(|route| part(route, b"DBSIZE")));
            let sizes = self.ask_all(CommandId::DbSize.spec(), &sized).await?;
            if !sizes.iter().any(|size| size.is_wrong_shard) {
                let size = |it: &ShardReply| parse_u64(it.reply[1..].trim_ascii_end()).unwrap_or(0);
                let mut rank = entropy::random_u64() % sizes.iter().map(size).sum::<u64>().max(1);
                let drawn = sizes
                    .iter()
                    .position(|it| rank.checked_sub(size(it)).map(|left| rank = left).is_none());
                let route = routes.get(drawn.unwrap_or(0)).ok_or(UnknownOutcome)?;
                let key = self.ask_all(spec, &[part(route, &argv[0])]).await?.pop();
                if let Some(key) = key.filter(|key| !key.is_wrong_shard) {
                    return Ok(MergedReply::One(key.reply));
                }
            }
            backoff.wait().await;
        }
        Ok(MergedReply::Refused(WireError::TryAgain))
    }

    /// CAIRN.DB INFO of a sharded database: its settings, and the sums of the shards' sizes.
    async fn describe_database(&self, argv: Argv<'_>) -> Result<MergedReply, UnknownOutcome> {
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while start.elapsed() < MIGRATION_TIMEOUT {
            if let Some(reply) = self.try_to_describe(argv).await? {
                return Ok(reply);
            }
            backoff.wait().await;
        }
        Ok(MergedReply::Refused(WireError::TryAgain))
    }

    /// Returns `None` if a shard is blocked.
    async fn try_to_describe(&self, argv: Argv<'_>) -> Result<Option<MergedReply>, UnknownOutcome> {
        let (spec, fanout) = (CommandId::DbInfo.spec(), Fanout { proto: Proto::Resp3, ..*self });
        let decode = |reply: &[u8]| ValueDecoder::new(Limits::AUTHENTICATED).decode(reply).ok()?.1;
        let described = fanout.look_up(spec, argv).await?;
        let MergedReply::One(reply) = &described else { return Ok(Some(described)) };
        let Some(Value::Map(mut fields)) = decode(reply) else { return Ok(Some(described)) };
        let words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        let parts = self.database_routes().into_iter().map(|it| CommandPart::of(&it, &words));
        let mut all = Vec::new();
        for part in fanout.ask_all(spec, &Vec::from_iter(parts)).await? {
            match decode(&part.reply) {
                Some(Value::Map(fields)) => all.extend(fields),
                _ if part.is_wrong_shard => return Ok(None),
                _ => return Ok(Some(MergedReply::One(part.reply))),
            }
        }
        // The shards' own numbers include keys in transit.
        let words = [&b"DBSIZE"[..]];
        let count = Argv::from(&words);
        let keys = match fanout.take_census(CommandId::DbSize.spec(), count, Merge::Sum).await? {
            MergedReply::Sum(keys) => Value::Int(keys),
            MergedReply::One(reply) if let Some(keys @ Value::Int(_)) = decode(&reply) => keys,
            failed => return Ok(Some(failed)),
        };
        for (name, value) in &mut fields {
            if name.as_bytes() == Some(b"keys") {
                value.clone_from(&keys);
            } else if matches!(name.as_bytes(), Some(b"bytes" | b"family-bytes")) {
                let sizes = all.iter().filter(|(other, _)| other == name);
                let size = |(_, it): &(_, Value)| if let Value::Int(size) = it { *size } else { 0 };
                *value = Value::Int(sizes.map(size).sum());
            }
        }
        fields.push((Value::Bulk(b"sharded".into()), Value::Int(1)));
        let mut reply = Vec::new();
        Value::Map(fields).encode(&mut Writer::new(&mut reply, self.proto));
        Ok(Some(MergedReply::One(reply)))
    }
}

/// Returns the reply of a shard that could not execute a write, which fails the whole command.
/// `ERR` replies are ignored: they only mean that a shard already has, or lacks, a function
/// library.
fn not_executed(replies: &[Vec<u8>]) -> Option<&Vec<u8>> {
    replies.iter().find(|reply| error_code(reply).is_some_and(|code| code != "ERR"))
}

/// Merges the replies to SCRIPT EXISTS. Only the digits 0 and 1 differ between them.
fn exists_anywhere(replies: Vec<Vec<u8>>) -> MergedReply {
    if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-")) {
        return MergedReply::One(error.clone());
    }
    let or = |all: Vec<u8>, next: Vec<u8>| all.iter().zip(next).map(|(a, b)| b.max(*a)).collect();
    MergedReply::One(replies.into_iter().reduce(or).unwrap_or_default())
}

/// Merges the shards' replies to one command.
pub(super) fn merged(merge: Merge, replies: Vec<Vec<u8>>) -> MergedReply {
    let is_error = |reply: &&Vec<u8>| reply.starts_with(b"-");
    if merge == Merge::First {
        let first = replies.iter().find(|reply| !is_error(reply)).or(replies.first());
        return MergedReply::One(first.cloned().unwrap_or_default());
    }
    if let Some(error) = replies.iter().find(is_error) {
        return MergedReply::One(error.clone());
    }
    match merge {
        Merge::Sum => {
            let number = |reply: &Vec<u8>| parse_i64(reply[1..].trim_ascii_end());
            MergedReply::Sum(replies.iter().filter_map(number).sum())
        }
        Merge::Concat => {
            let all = replies.iter().filter_map(|reply| elements(reply));
            MergedReply::Elements(all.map(|(count, elements)| (count, elements.to_vec())).collect())
        }
        _ => MergedReply::One(replies.into_iter().next().unwrap_or_default()),
    }
}
