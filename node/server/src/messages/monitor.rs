//! MONITOR: streams the commands that this node executes to monitoring clients.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_config::OutputLimits;
use cairn_protocol::command::spec::Flags;
use cairn_protocol::command::{AnsweredBy, Spec, secrets};
use cairn_protocol::database;
use cairn_protocol::resp::{Argv, Writer};
use parking_lot::RwLock;

use crate::clients::outbox::Message;
use crate::clients::registry::Client;

type MonitorKey = (Option<u64>, u64);

/// The clients in MONITOR mode.
#[derive(Debug, Default)]
pub struct Monitors {
    /// Their number, checked before each batch of commands.
    count: AtomicUsize,
    /// Keyed by tenant and client id. A tenant sees only the commands in its own databases.
    clients: RwLock<BTreeMap<MonitorKey, Arc<Client>>>,
}

/// Keeps a client in MONITOR mode until dropped.
#[derive(Debug)]
pub struct Monitoring {
    monitors: Arc<Monitors>,
    client: Arc<Client>,
    tenant: Option<u64>,
}

impl Drop for Monitoring {
    fn drop(&mut self) {
        if self.monitors.clients.write().remove(&(self.tenant, self.client.id)).is_some() {
            self.monitors.count.fetch_sub(1, Ordering::Relaxed);
        }
        self.client.note_monitoring(false);
    }
}

impl Monitors {
    /// Whether any client is monitoring.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Puts a client into MONITOR mode.
    pub fn begin(self: &Arc<Self>, client: &Arc<Client>) -> Monitoring {
        let tenant = client.tenant();
        if self.clients.write().insert((tenant, client.id), Arc::clone(client)).is_none() {
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        client.note_monitoring(true);
        Monitoring { monitors: Arc::clone(self), client: Arc::clone(client), tenant }
    }

    /// Sends a command to the monitors, with secrets redacted. Admin commands are skipped.
    pub fn feed(
        &self,
        limits: &OutputLimits,
        (now_us, db, from): (u64, u64, impl Display),
        (spec, argv): (&'static Spec, Argv<'_>),
    ) {
        // Scripts have SKIP_MONITOR only because Redis shows them earlier, before their commands.
        let is_script = spec.answered_by == AnsweredBy::Script;
        let is_hidden = [Flags::SKIP_MONITOR, Flags::ADMIN].iter().any(|f| spec.flags.contains(*f));
        let is_hidden = is_hidden && !is_script;
        if is_hidden {
            return;
        }
        let clients = self.clients.read();
        for tenant in std::iter::once(None).chain(database::tenant(db).map(Some)) {
            let encode = |w: &mut Writer<'_>| {
                let (seconds, us, db) =
                    (now_us / 1_000_000, now_us % 1_000_000, database::visible_number(tenant, db));
                let mut line = format!("+{seconds}.{us:06} [{db} {from}]");
                for arg in secrets::redacted_args(spec, argv) {
                    line.push(' ');
                    push_quoted(&mut line, arg);
                }
                line.push_str("\r\n");
                w.raw(line.as_bytes());
            };
            let mut message = Message::new(&encode);
            for (_, client) in clients.range((tenant, 0)..=(tenant, u64::MAX)) {
                client.push_message(&mut message, limits);
            }
        }
    }
}

/// Quotes an argument as Redis does.
fn push_quoted(line: &mut String, arg: &[u8]) {
    line.push('"');
    for byte in arg {
        match byte {
            b'\\' | b'"' => line.extend(['\\', char::from(*byte)]),
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            7 => line.push_str("\\a"),
            8 => line.push_str("\\b"),
            b' '..=b'~' => line.push(char::from(*byte)),
            _ => line.push_str(&format!("\\x{byte:02x}")),
        }
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::{CommandId, resolve};

    use super::*;

    fn shown(words: &[&[u8]]) -> String {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 60866));
        let monitors = Arc::<Monitors>::default();
        let client = Arc::new(Client::new(1, address, address, 3));
        assert!(!monitors.is_active());
        let monitoring = monitors.begin(&client);
        let argv = Argv::from(words);
        let spec = resolve(argv).expect("a command");
        let at = (1_339_518_083_107_412, 3, address);
        monitors.feed(&OutputLimits::default(), at, (spec, argv));
        drop(monitoring);
        assert!(!monitors.is_active());
        let mut shown = Vec::new();
        client.outbox.move_to(&mut shown);
        String::from_utf8(shown).expect("text")
    }

    #[test]
    fn lines_are_those_of_redis() {
        let wanted = "+1339518083.107412 [3 127.0.0.1:60866] \"SET\" \"a \\\"b\\\\\" \"\\r\\n\\x00\\xff~\"\r\n";
        assert_eq!(shown(&[b"SET", b"a \"b\\", b"\r\n\0\xff~"]), wanted);
    }

    #[test]
    fn secrets_and_administrators_are_not_shown() {
        assert!(shown(&[b"AUTH", b"pw"]).ends_with("\"AUTH\" \"(redacted)\"\r\n"));
        assert_eq!(shown(&[b"CONFIG", b"SET", b"requirepass", b"pw"]), "");
        assert!(CommandId::Monitor.spec().flags.contains(Flags::ADMIN));
    }
}
