//! Cursor-based commands as async streams.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};

use crate::client::Client;
use crate::cmd::Cmd;
use crate::commands::MemberScanOptions;
use crate::commands::hashes::Field;
use crate::commands::keys::ScanOptions;
use crate::commands::streams::{Entry, entries_by_stream};
use crate::commands::zsets::Scored;
use crate::error::Error;
use crate::reply::List;

/// The command that tails a stream. It blocks for only 5 s because the retry budget is per request:
/// failures hours apart must not share one budget.
const XREAD: &str = "XREAD COUNT 256 BLOCK 5000 STREAMS";

/// A [`Stream`] that fetches pages on demand. It ends after an error.
#[must_use = "a stream fetches nothing until it is read"]
pub struct Items<'a, T>(BoxStream<'a, Result<T, Error>>);

impl<'a, T: Send + 'a> Items<'a, T> {
    /// Creates a stream. `fetch` returns the page at a cursor and the next cursor, which is `None`
    /// after the last page.
    fn new<C: Send + 'a, F>(first: C, fetch: impl Fn(C) -> F + Send + 'a) -> Self
    where
        F: Future<Output = Result<(Vec<T>, Option<C>), Error>> + Send + 'a,
    {
        let pages = stream::try_unfold(Some(first), move |cursor| {
            let page = cursor.map(&fetch);
            async move {
                match page {
                    Some(page) => page.await.map(Some),
                    None => Ok(None),
                }
            }
        });
        Self(pages.map_ok(|page| stream::iter(page).map(Ok)).try_flatten().boxed())
    }

    /// Returns the next item. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        self.0.next().await
    }
}

impl<T> Stream for Items<'_, T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

impl<T> fmt::Debug for Items<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").finish_non_exhaustive()
    }
}

impl Client {
    /// Iterates over all keys with SCAN. A key may be returned more than once.
    pub fn scan_all<'a>(&self, options: ScanOptions<'a>) -> Items<'a, Vec<u8>> {
        self.scan_stream(
            b"",
            move |client, _, cursor| async move { client.scan(cursor, options).await },
        )
    }

    /// Iterates over all fields and values with HSCAN.
    pub fn hscan_all<'a>(
        &self,
        key: impl AsRef<[u8]>,
        options: MemberScanOptions<'a>,
    ) -> Items<'a, Field> {
        self.scan_stream(key.as_ref(), move |client, key, cursor| async move {
            client.hscan(key, cursor, options).await
        })
    }

    /// Iterates over all members with SSCAN.
    pub fn sscan_all<'a>(
        &self,
        key: impl AsRef<[u8]>,
        options: MemberScanOptions<'a>,
    ) -> Items<'a, Vec<u8>> {
        self.scan_stream(key.as_ref(), move |client, key, cursor| async move {
            client.sscan(key, cursor, options).await
        })
    }

    /// Iterates over all members and scores with ZSCAN.
    pub fn zscan_all<'a>(
        &self,
        key: impl AsRef<[u8]>,
        options: MemberScanOptions<'a>,
    ) -> Items<'a, Scored> {
        self.scan_stream(key.as_ref(), move |client, key, cursor| async move {
            client.zscan(key, cursor, options).await
        })
    }

    /// Tails a stream with XREAD: yields each entry after the id `after` once, in order. `"0"`
    /// gives all entries, and `"$"` those added after this call.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn xread_follow(
        &self,
        key: impl AsRef<[u8]>,
        after: &str,
    ) -> Result<Items<'static, Entry>, Error> {
        // Resolve `$` once: resending it would skip entries added between two reads.
        let after = if after == "$" { self.last_id(key.as_ref()).await? } else { after.to_owned() };
        let (client, xread) = (self.clone(), Cmd::new(XREAD).arg(key));
        Ok(Items::new(after, move |after| {
            let (client, cmd) = (client.clone(), xread.clone().arg(&after));
            async move {
                let (_, entries) =
                    entries_by_stream(client.call_blocking(cmd).await?).pop().unwrap_or_default();
                let next = entries.last().map_or(after, |entry| entry.id.clone());
                Ok((entries, Some(next)))
            }
        }))
    }

    async fn last_id(&self, key: &[u8]) -> Result<String, Error> {
        let cmd = Cmd::new("XREVRANGE").arg(key).args(["+", "-", "COUNT", "1"]);
        let last = self.call::<List<Entry>>(cmd).await?.0.pop();
        Ok(last.map_or_else(|| "0".into(), |entry| entry.id))
    }

    fn scan_stream<'a, T: Send + 'a, F>(
        &self,
        key: &[u8],
        scan: impl Fn(Client, Vec<u8>, u64) -> F + Send + 'a,
    ) -> Items<'a, T>
    where
        F: Future<Output = Result<(u64, Vec<T>), Error>> + Send + 'a,
    {
        let (client, key) = (self.clone(), key.to_vec());
        Items::new(0, move |cursor| {
            let page = scan(client.clone(), key.clone(), cursor);
            async move { page.await.map(|(next, items)| (items, (next != 0).then_some(next))) }
        })
    }
}
