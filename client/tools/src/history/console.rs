//! Gives the web console the diffs and merges of `cairn db`.
//!
//! The console appends `DECODED` to one of three commands. The node checks its permissions as for
//! the plain command, and lends this module the user's connection.
//!
//! | command | reply |
//! |---|---|
//! | `CAIRN.DB DIFF cursor (BASE \| DB db) COUNT count` | the next cursor, and each entry's key, change and label |
//! | `CAIRN.DB CHANGES key (BASE \| DB db) MAXLEN bytes` | rows of part, old and new text, and notes |
//! | `CAIRN.DB MERGE branch [OURS \| THEIRS] [DRYRUN]` | the server's, with a label after each conflict |

use cairn_client::Value;
use cairn_client::commands::merges::{Change, MergeOptions, Winner};

use super::comparison::Comparison;
use super::connection::{ABORTED, Command, Connection, command, parse};
use super::langgraph::{self, keys::Key};
use super::merge::merge;
use crate::base::Outcome;

const SYNTAX: &str = "DECODED is not supported with these arguments";

/// Executes a request of the console, and returns its replies. `exchange` sends commands in RESP3
/// and returns a reply for each. It gets any request other than one `DECODED` command unchanged.
///
/// # Errors
/// The first error of `exchange`.
pub async fn execute_for_console<E>(
    request: Vec<Command>,
    mut exchange: impl AsyncFnMut(Vec<Command>) -> Result<Vec<Value>, E>,
) -> Result<Vec<Value>, E> {
    let mut failure = None;
    let recording = async |commands| {
        exchange(commands).await.map_err(|error| {
            failure = Some(error);
            "the connection failed".to_owned()
        })
    };
    match decoded_reply(&request, &mut Exchange(recording)).await {
        Some(reply) => failure.map_or(Ok(vec![reply]), Err),
        None => exchange(request).await,
    }
}

async fn decoded_reply(request: &[Command], connection: &mut impl Connection) -> Option<Value> {
    let [command] = request else { return None };
    let words: Vec<&str> =
        command.iter().map(|word| str::from_utf8(word).ok()).collect::<Option<_>>()?;
    let (db, words) = match &words[..] {
        ["CAIRN.IN", db, rest @ ..] => (*db, rest),
        words => ("0", words),
    };
    let ["CAIRN.DB", name @ ("DIFF" | "CHANGES" | "MERGE"), subject, options @ .., "DECODED"] =
        words
    else {
        return None;
    };
    let reply = match (*name, options) {
        ("MERGE", _) => merge_reply(connection, db, subject, options).await,
        (_, [old @ .., _, limit]) if matches!(old, ["BASE"] | ["DB", _]) => {
            let states =
                &mut Comparison { connection, new: db, old: old.get(1).map(|db| (*db).to_owned()) };
            match *name {
                "DIFF" => diff_reply(states, subject, limit.parse().ok()?).await,
                _ => changes_reply(states, subject, limit.parse().ok()?).await,
            }
        }
        _ => Err(SYNTAX.into()),
    };
    Some(reply.unwrap_or_else(|error| Value::Error(error.to_string())))
}

struct Exchange<F>(F);

impl<F: AsyncFnMut(Vec<Command>) -> Result<Vec<Value>, String>> Connection for Exchange<F> {
    async fn send(
        &mut self,
        db: &str,
        commands: Vec<Command>,
        is_atomic: bool,
    ) -> Outcome<Vec<Value>> {
        // CAIRN.IN requires permission for SELECT, so omit it for database 0.
        let prefix = if db == "0" { Vec::new() } else { command!["CAIRN.IN", db] };
        let commands = commands.into_iter().map(|words| [prefix.clone(), words].concat()).collect();
        if !is_atomic {
            return Ok((self.0)(commands).await?);
        }
        // Await MULTI: if it is denied, the commands would run one by one.
        parse::<Value>((self.0)(vec![command!["MULTI"]]).await?.pop().unwrap_or(Value::Null))?;
        let replies = (self.0)([commands, vec![command!["EXEC"]]].concat()).await?;
        let mut replies = replies.into_iter().map(parse).collect::<Result<Vec<Value>, _>>()?;
        match replies.pop() {
            Some(Value::Array(replies)) => Ok(replies),
            _ => Err(ABORTED.into()),
        }
    }
}

fn bulk(text: impl Into<Vec<u8>>) -> Value {
    Value::Bulk(text.into())
}

fn array(values: impl IntoIterator<Item = Value>) -> Value {
    Value::Array(values.into_iter().collect())
}

fn label(label: Option<(&str, impl Into<Vec<u8>>)>) -> Value {
    label.map_or(Value::Null, |(kind, name)| array([bulk(kind), bulk(name)]))
}

async fn diff_reply(
    states: &mut Comparison<'_, impl Connection>,
    cursor: &str,
    count: usize,
) -> Outcome<Value> {
    let (cursor, keys) = states.page(cursor, count).await?;
    let entries = langgraph::entries(states, keys).await?.into_iter();
    let entries = entries.map(|it| array([bulk(it.key), bulk(it.change), label(it.label)]));
    Ok(array([bulk(cursor), array(entries)]))
}

async fn changes_reply(
    states: &mut Comparison<'_, impl Connection>,
    key: &str,
    bytes_max: usize,
) -> Outcome<Value> {
    let (rows, notes) = langgraph::details(states, key.as_bytes()).await?;
    let cut =
        |text: Option<Vec<u8>>| text.map_or(Value::Null, |it| bulk(&it[..it.len().min(bytes_max)]));
    let rows = rows.into_iter().map(|Change { part, old, new }| array([part, old, new].map(cut)));
    Ok(array([array(rows), array(notes.into_iter().map(bulk))]))
}

async fn merge_reply(
    connection: &mut impl Connection,
    origin: &str,
    branch: &str,
    words: &[&str],
) -> Outcome<Value> {
    let mut options = MergeOptions::default();
    for word in words {
        match *word {
            "OURS" => options.winner = Some(Winner::Ours),
            "THEIRS" => options.winner = Some(Winner::Theirs),
            "DRYRUN" => options.dry_run = true,
            _ => return Err(SYNTAX.into()),
        }
    }
    let (merged, is_merged) = merge(connection, origin, branch, options).await?;
    if !is_merged && !options.dry_run {
        return Err("CONFLICT Both sides have changed the same data, so nothing was merged. Choose which side wins.".into());
    }
    let conflicts = merged.conflicts.into_iter().map(|it| {
        let label = label(Key::parse(&it.key).as_ref().and_then(Key::label));
        array([bulk(it.key), bulk(it.kind), it.part.map_or(Value::Null, bulk), label])
    });
    let counts = [
        ("added", merged.added),
        ("changed", merged.changed),
        ("removed", merged.removed),
        ("conflict-count", merged.conflict_count),
    ];
    let counts = counts.map(|(name, count)| (bulk(name), Value::Int(count as i64)));
    Ok(Value::Map(counts.into_iter().chain([(bulk("conflicts"), array(conflicts))]).collect()))
}
