//! Scripting commands that are served while a script is running.

use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{WireError, database};
use cairn_store::{Db, View};

use crate::base::failure::Outcome;
use crate::keyspace::ReadContext;
use crate::keyspace::system_records;
use crate::observe::running_script::RunningScript;

/// SCRIPT KILL, FUNCTION KILL
pub(super) fn kill(cx: &mut ReadContext<'_>, _argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if !cx.running.is_some_and(|running| running.kill(cx.db)) {
        let text = "NOTBUSY No scripts in execution right now.";
        return Err(WireError::Static(text).into());
    }
    w.ok();
    Ok(())
}

/// FUNCTION STATS
pub(super) fn stats(cx: &mut ReadContext<'_>, _argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    w.map(2);
    w.bulk(b"running_script");
    match cx.running.map(RunningScript::script).as_deref() {
        Some(Some(about)) if about.is_seen_from(cx.db) => {
            w.map(3);
            w.bulk(b"name");
            w.bulk(&about.name);
            w.bulk(b"command");
            w.array(about.command.len());
            about.command.iter().for_each(|word| w.bulk(word));
            w.bulk(b"duration_ms");
            w.int(cx.now_ms.saturating_sub(about.since_ms) as i64);
        }
        _ => w.null(),
    }
    let (libraries, functions) = function_counts(cx.view, cx.db);
    w.bulk(b"engines");
    w.map(1);
    w.bulk(b"LUA");
    w.map(2);
    w.bulk(b"libraries_count");
    w.int(libraries);
    w.bulk(b"functions_count");
    w.int(functions);
    Ok(())
}

/// Key of the record with the library and function counts, for readers that must not wait for a
/// running script.
pub(crate) const FUNCTION_COUNTS_KEY: &[u8] = b"{script}functions";

/// Reads the library and function counts from the hidden database.
fn function_counts(view: View<'_>, db: Db) -> (i64, i64) {
    let text = system_records::read(view, Db(database::scripts_db(db.0)), FUNCTION_COUNTS_KEY);
    let text = text.as_deref().map(String::from_utf8_lossy).unwrap_or_default();
    let mut numbers = text.split(' ').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}
