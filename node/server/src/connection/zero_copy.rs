//! Zero-copy replies for large strings.
//!
//! The kernel copies straight from the pool's pages into the socket; with TLS they are encrypted
//! from there. A pin protects those bytes, but also prevents reuse of every block freed since, so
//! it is renewed once a second. If the key's value has changed by then, the remainder is copied out
//! of the pool within the node's buffer budget. If that is exhausted, the client is closed.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Instant;

use cairn_cluster::routing::router::Router;
use cairn_engine::ZeroCopyReply;
use cairn_host::buffer_budget::Reservation;
use cairn_host::clock;
use cairn_host::metrics::Counter;
use cairn_replica::pinned_read::{MAX_PIN_TIME, PinnedRead};
use tokio::time::timeout_at;

use super::Disconnected;
use super::socket::Socket;

/// Maximum bytes of a string passed to the kernel per write.
const PART_BYTES: u64 = 1 << 20;
/// The same from a pool larger than memory, whose pages are colder and may need verification.
const PAGED_PART_BYTES: u64 = 256 << 10;
/// Bytes read from the disk together, once a part is missing.
const FETCH_BYTES: u64 = 2 << 20;
/// Maximum number of I/O slices per write, including the prefix and terminator.
const MAX_IO_SLICES: usize = 72;
/// The terminator of a bulk string reply.
pub(super) const END: &[u8] = b"\r\n";

/// A copied reply, waiting for the client to read the earlier ones.
#[derive(Default)]
pub(super) struct Copied {
    pub(super) bytes: Vec<u8>,
    pub(super) reservation: Option<Reservation>,
}

/// A reply being sent: `before`, the borrowed bytes, then [`END`].
pub(super) struct SharedReply {
    before: Vec<u8>,
    borrowed: ZeroCopyReply,
    /// Total bytes sent so far.
    sent: u64,
}

impl SharedReply {
    pub(super) fn new(before: Vec<u8>, borrowed: ZeroCopyReply) -> SharedReply {
        SharedReply { before, borrowed, sent: 0 }
    }

    fn borrowed_end(&self) -> u64 {
        self.before.len() as u64 + self.borrowed.range.end - self.borrowed.range.start
    }

    fn left(&self) -> u64 {
        self.borrowed_end() + END.len() as u64 - self.sent
    }

    /// Returns the next bytes of the string to send, at most `limit`.
    fn next_range(&self, limit: u64) -> std::ops::Range<u64> {
        let before = self.before.len() as u64;
        let at = self.borrowed.range.start + self.sent.clamp(before, self.borrowed_end()) - before;
        at..at.saturating_add(limit).min(self.borrowed.range.end)
    }

    /// Passes the next slices to `sink`, up to about `limit` bytes.
    fn next<'b>(
        &'b self,
        read: &'b PinnedRead,
        limit: u64,
        mut sink: impl FnMut(&'b [u8]),
    ) -> cairn_store::Result<()> {
        let (before, end) = (self.before.len() as u64, self.borrowed_end());
        if self.sent < before {
            sink(&self.before[self.sent as usize..]);
        }
        let range = self.next_range(limit);
        self.borrowed.read(read.pin(), range.clone(), &mut sink)?;
        if range.end == self.borrowed.range.end {
            sink(&END[self.sent.saturating_sub(end) as usize..]);
        }
        Ok(())
    }
}

impl Socket {
    /// Sends `out`, the bytes borrowed from the pool, and the terminator.
    pub(super) async fn send_zero_copy(
        &self,
        out: &mut Vec<u8>,
        mut read: Arc<PinnedRead>,
        borrowed: ZeroCopyReply,
    ) -> Result<(), Disconnected> {
        let mut parts = SharedReply::new(std::mem::take(out), borrowed);
        self.check_output(parts.left())?;
        self.count_sent(parts.left());
        self.thread.stats.count(Counter::total_writes_processed, 1);
        let mut until = clock::now() + MAX_PIN_TIME;
        while parts.left() > 0 {
            let part_bytes = if read.is_paged() { PAGED_PART_BYTES } else { PART_BYTES };
            if read.is_paged() {
                // Let the thread's other connections run between parts.
                tokio::task::yield_now().await;
                if !parts
                    .borrowed
                    .missing_pages(read.pin(), parts.next_range(part_bytes))
                    .is_empty()
                {
                    Box::pin(read.fetch(&parts.borrowed, parts.next_range(FETCH_BYTES))).await;
                }
            }
            match self.send_part(&parts, &read, part_bytes) {
                Ok(sent) => parts.sent += sent as u64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // Only progress resets the stall timer.
                    if self.client.waiting_bytes() != parts.left() {
                        self.client.note_output(clock::now(), parts.left() as usize);
                    }
                    // A timeout is handled below.
                    if let Ok(closed) = timeout_at(until.into(), self.writable()).await {
                        closed?;
                    }
                }
                Err(_) => return Err(Disconnected),
            }
            let now: Instant = clock::now();
            if now >= until && parts.left() > 0 {
                let here = self.thread.shared.shards.local();
                let renew = |shard: &Arc<Router>| {
                    read.renewed(shard.replica().pin(&self.thread.stats), &[], &parts.borrowed)
                };
                let Some(fresh) = here.iter().find_map(renew) else {
                    self.send_copied(parts, read).await?;
                    self.client.note_output(clock::now(), 0);
                    return Ok(());
                };
                (read, until) = (Arc::new(fresh), now + MAX_PIN_TIME);
                parts.borrowed = parts.borrowed.without_copy();
            }
        }
        self.client.note_output(clock::now(), 0);
        *out = parts.before;
        out.clear();
        Ok(())
    }

    fn send_part(&self, parts: &SharedReply, read: &PinnedRead, limit: u64) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
        let mut count = 0;
        let limit = limit.min(self.stream.max_write_bytes());
        let gathered = parts.next(read, limit, |piece| {
            slices[count] = IoSlice::new(piece);
            count += 1;
        });
        gathered.map_err(|corruption| self.report_corruption(&corruption))?;
        self.stream.try_write_vectored(&slices[..count])
    }

    /// Sends the rest from a copy, releasing the pin.
    async fn send_copied(
        &self,
        parts: SharedReply,
        read: Arc<PinnedRead>,
    ) -> Result<(), Disconnected> {
        let (rest, _reservation) = self.copy(parts, read).await?;
        self.send(&rest).await
    }

    /// Copies the rest of a reply, releasing the pin.
    pub(super) async fn copy(
        &self,
        parts: SharedReply,
        read: Arc<PinnedRead>,
    ) -> Result<(Vec<u8>, Reservation), Disconnected> {
        let left = parts.left();
        let reservation = self.reserve_copy(left)?;
        // A large copy is slow, so run it on a blocking thread.
        let copy = move || {
            let mut rest = Vec::with_capacity(left as usize);
            let all = parts.next(&read, u64::MAX, |piece| rest.extend_from_slice(piece));
            all.map(|()| rest)
        };
        let copied = tokio::task::spawn_blocking(copy).await.map_err(|_| Disconnected)?;
        let rest = copied.map_err(|corruption| {
            self.report_corruption(&corruption);
            Disconnected
        })?;
        Ok((rest, reservation))
    }

    /// Reserves budget for copying a slow client's reply. Closes the client if none is left.
    fn reserve_copy(&self, bytes: u64) -> Result<Reservation, Disconnected> {
        let reservation = self.client.buffers.account().reservation();
        match reservation.try_grow(bytes as usize) {
            true => Ok(reservation),
            false => Err(self.close_for_copies()),
        }
    }

    /// Reports that a slow client's replies cannot be copied.
    pub(super) fn close_for_copies(&self) -> Disconnected {
        self.thread.stats.count(Counter::client_output_buffer_limit_disconnections, 1);
        tracing::warn!(
            "closing client {}: it is slow to read replies that must be copied for it, and \
             buffer-memory is used up",
            self.client.address,
        );
        Disconnected
    }

    /// Reports corruption found in the middle of a reply, which cannot be completed.
    fn report_corruption(&self, corruption: &cairn_store::StoreError) -> io::Error {
        tracing::error!("closing client {} inside a reply: {corruption}", self.client.address);
        io::ErrorKind::InvalidData.into()
    }
}
