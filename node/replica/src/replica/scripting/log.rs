//! `redis.log`: writes a script's message to the node's log, on one line and with its user's name.

use cairn_host::clock;
use parking_lot::Mutex;

/// Maximum line length, as in Redis.
const LINE_BYTES: usize = 1024;
/// Lines per second for each tenant or restricted user, and for all of them together. Excess lines
/// are dropped.
const MAX_LINES_PER_USER: usize = 10;
const MAX_LINES_TOTAL: usize = 100;

/// The current second, and the author of each line logged in it.
#[derive(Default)]
pub(super) struct ScriptLog(Mutex<(u64, Vec<Vec<u8>>)>);

impl ScriptLog {
    pub(super) fn write(&self, who: Option<&[u8]>, level: i64, text: &[u8]) {
        let mut line = match who {
            None => "a script says: ".to_owned(),
            Some(who) if self.admits(who) => format!("a script of {} says: ", who.escape_ascii()),
            Some(_) => return,
        };
        for character in String::from_utf8_lossy(&text[..text.len().min(LINE_BYTES)]).chars() {
            match character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') {
                true => line.extend(character.escape_default()),
                false => line.push(character),
            }
        }
        match level {
            0 => tracing::debug!("{line}"),
            1 | 2 => tracing::info!("{line}"),
            _ => tracing::warn!("{line}"),
        }
    }

    fn admits(&self, who: &[u8]) -> bool {
        let (now, (second, writers)) = (clock::wall_ms() / 1000, &mut *self.0.lock());
        if std::mem::replace(second, now) != now {
            writers.clear();
        }
        let admits = writers.len() < MAX_LINES_TOTAL
            && writers.iter().filter(|it| *it == who).count() < MAX_LINES_PER_USER;
        writers.extend(admits.then(|| who.to_vec()));
        admits
    }
}
