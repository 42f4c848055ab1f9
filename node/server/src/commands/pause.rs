//! CLIENT PAUSE and UNPAUSE, MONITOR.

use std::time::Duration;

use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};

use super::Context;

/// CLIENT PAUSE timeout [WRITE | ALL]
pub(super) fn pause(cx: &Context<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    if argv.len() > 4 {
        return Err(WireError::Static(
            "ERR unknown subcommand or wrong number of arguments for 'PAUSE'. Try CLIENT HELP.",
        ));
    }
    let all = match argv.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"all") => true,
        Some(b"write") => false,
        Some(_) => {
            return Err(WireError::Static("ERR CLIENT PAUSE mode must be WRITE or ALL"));
        }
    };
    let length = match parse_i64(&argv[2]) {
        None => return Err(WireError::Static("ERR timeout is not an integer or out of range")),
        Some(..0) => return Err(WireError::Static("ERR timeout is negative")),
        Some(ms) => Duration::from_millis(ms as u64),
    };
    cx.shared.pause.begin(clock::now(), length, all);
    w.ok();
    Ok(())
}

/// CLIENT UNPAUSE
pub(super) fn unpause(cx: &Context<'_>, w: &mut Writer<'_>) {
    cx.shared.pause.end();
    w.ok();
}

/// MONITOR. A repeated MONITOR gets no reply, as in Redis.
pub(super) fn monitor(cx: &mut Context<'_>, w: &mut Writer<'_>) {
    if cx.session.monitoring.is_none() {
        cx.session.monitoring = Some(cx.shared.monitors.begin(cx.client));
        w.ok();
    }
}
