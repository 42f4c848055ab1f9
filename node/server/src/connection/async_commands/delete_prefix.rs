//! CAIRN.DELPREFIX: scans a database page by page, and unlinks the keys that it finds.

use std::pin::pin;
use std::time::Duration;

use cairn_cluster::routing::multi_shard::{Fanout, integer_in};
use cairn_engine::Touch;
use cairn_host::clock;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::frame::{bulk, elements, replies};
use cairn_protocol::resp::{Argv, Proto};
use futures_util::FutureExt;
use futures_util::future::FusedFuture;

use super::key_ops::KeyOpError;
use crate::connection::Disconnected;
use crate::connection::admission::Admission;
use crate::connection::caller::Caller;
use crate::connection::routes::for_client;
use crate::connection::socket::Socket;

/// Keys examined in one step, which other clients may wait for.
const PAGE_KEYS: &[u8] = b"1000";
/// How long the deletion keeps its thread, up to the end of a step.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// The names in one UNLINK take at most this much, unless there is only one.
const UNLINK_BYTES: usize = 256 << 10;

/// Deletes the keys, and returns the reply.
pub(super) async fn delete_prefix(
    caller: &Caller,
    socket: &Socket,
    prefix: &[u8],
) -> Result<Vec<u8>, Disconnected> {
    let mut deleting = pin!(Deletion { caller, count: 0 }.run(prefix).fuse());
    let done = socket.wait_sending_messages(deleting.as_mut()).await;
    if done.is_err() && !deleting.is_terminated() && !caller.client.is_killed() {
        // A push message has found the client gone.
        drop(deleting.await);
    }
    let (outcome, count) = done?;
    match outcome {
        Ok(()) => Ok(caller.encode_reply(|w| w.int(count))),
        Err(KeyOpError::Reply(why)) => {
            let text = format!("{why} ({count} keys were deleted before)");
            Ok(caller.encode_reply(|w| w.error_text(if count > 0 { &text } else { &why })))
        }
        Err(KeyOpError::Closed) => Err(Disconnected),
    }
}

struct Deletion<'a> {
    caller: &'a Caller,
    count: i64,
}

impl Deletion<'_> {
    async fn run(mut self, prefix: &[u8]) -> (Result<(), KeyOpError>, i64) {
        (self.scan(prefix).await, self.count)
    }

    async fn scan(&mut self, prefix: &[u8]) -> Result<(), KeyOpError> {
        // A user who lacks most of the keys is refused before any is deleted.
        self.check_permission(&[b"UNLINK", &[prefix, b"\0\xff"].concat()])?;
        let escaped = prefix.iter().flat_map(|byte| [b'\\', *byte]);
        let (pattern, mut cursor) = (Vec::from_iter(escaped.chain(*b"*")), b"0".to_vec());
        let mut rested_at = clock::now();
        loop {
            let scan = [b"SCAN", &cursor[..], b"MATCH", &pattern, b"COUNT", PAGE_KEYS];
            let page = self.call(CommandId::Scan, &scan).await?;
            let (next, keys) = parse_page(&page).ok_or(KeyOpError::Closed)?;
            let longest_bytes = keys.iter().map(|key| key.len()).max().unwrap_or(1);
            for keys in keys.chunks((UNLINK_BYTES / longest_bytes).max(1)) {
                self.unlink(keys).await?;
            }
            if next == b"0" {
                return Ok(());
            }
            cursor = next.to_vec();
            // Local shards answer at once, and a mere yield does not poll the other connections.
            if rested_at.elapsed() >= TIME_SLICE {
                tokio::time::sleep(Duration::from_micros(1)).await;
                rested_at = clock::now();
            }
        }
    }

    async fn unlink(&mut self, keys: &[&[u8]]) -> Result<(), KeyOpError> {
        let (words, pause) = ([&[&b"UNLINK"[..]], keys].concat(), &self.caller.thread.shared.pause);
        self.check_permission(&words)?;
        if pause.is_on() {
            pause.wait(true).await;
        }
        let reply = self.call(CommandId::Unlink, &words).await?;
        self.count += integer_in(&reply).map_err(|_| KeyOpError::Closed)?;
        Ok(())
    }

    fn check_permission(&self, unlink: &[&[u8]]) -> Result<(), String> {
        let (admission, spec) = (Admission::new(self.caller), CommandId::Unlink.spec());
        admission
            .check_permission(
                &admission.current_user(),
                spec,
                self.caller.session.db,
                Argv::from(unlink),
            )
            .map_err(|error| error.text().into_owned())
    }

    /// Runs a command on the leaders that have its keys, and returns its reply unless that is an error.
    async fn call(&self, command: CommandId, words: &[&[u8]]) -> Result<Vec<u8>, KeyOpError> {
        if self.caller.thread.shared.stop.is_draining() {
            return Err("TRYAGAIN this node is shutting down".to_owned().into());
        }
        let own = self.caller.multi_shard_executor();
        let memory = &own.memory.account().reservation();
        let (proto, touch, once) = (Proto::Resp2, Touch::Peek, None);
        let fanout = Fanout {
            proto,
            touch,
            once,
            memory,
            allows_stale: false,
            only_locally_led: false,
            ..own
        };
        let reply =
            fanout.route(command.spec(), Argv::from(words)).await.map_err(|_| Disconnected)?;
        let reply = for_client(reply.encode(proto));
        match reply.strip_prefix(b"-") {
            Some(error) => Err(String::from_utf8_lossy(error).trim_end().to_owned().into()),
            None => Ok(reply),
        }
    }
}

/// Returns the cursor and the keys of a reply to SCAN.
fn parse_page(page: &[u8]) -> Option<(&[u8], Vec<&[u8]>)> {
    let mut parts = replies(elements(page)?.1);
    let (cursor, keys) = (bulk(parts.next()?)?, elements(parts.next()?)?.1);
    Some((cursor, replies(keys).map(bulk).collect::<Option<_>>()?))
}
