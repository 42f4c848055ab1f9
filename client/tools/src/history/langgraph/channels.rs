//! Splits a checkpoint's channels into elements, which can be compared without reading them.

use std::collections::BTreeMap;

use rmpv::Value as Packed;

use super::row::{ELEMENTS_MAX, TOO_LARGE, VALUE_BYTES_MAX};
use super::thread_fields::{NAME_BYTES, ThreadFields, Unreadable};
use super::values::{decode, decompress, unpack};
use crate::base::Outcome;
use crate::base::json::Json;
use crate::history::connection::Connection;

// The tags of value descriptions in `_values.py`.
const SMALL: u64 = 0;
const BLOB: u64 = 1;
const LIST: u64 = 2;
const DICT: u64 = 3;
const DELTA_SNAPSHOT: u64 = 4;
const TRANSCRIPT: u64 = 5;
const HIDDEN_KEYS: u64 = 6;
const DIGEST_BYTES: usize = 16;
const CHUNK_LEN: u64 = 8;

const ROOT_WRITES: &[u8] = b"w%\0";
const INTERNAL_CHANNELS: [&str; 3] = ["__", "branch:", "join:"];

/// A list's element, or a whole value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Element {
    Inline(Vec<u8>),
    /// The name of the field that holds it.
    Blob(Vec<u8>),
    /// The name of the transcript entry that describes it. Two branches can write the same entry,
    /// so a changed one also has its side.
    Entry(Option<usize>, Vec<u8>),
}

/// Elements by channel. A small dict has an entry for each of its keys, as `channel.key`.
pub type Channels = BTreeMap<String, Vec<Element>>;

impl<C: Connection> ThreadFields<'_, '_, C> {
    /// Returns the channels at the checkpoint `head`. Checkpoints omit a delta channel's value, so
    /// its changed writes stand in for it, starting with those of the checkpoint `writes_from`.
    /// Also returns whether there were too many writes to read them all.
    pub async fn channels(
        &mut self,
        side: usize,
        head: &[u8],
        writes_from: &[u8],
    ) -> Outcome<(Channels, bool)> {
        let record = self.record(side, head).await?;
        let values = record[1].as_map().ok_or(Unreadable)?.iter();
        let values = values.filter(|(_, it)| it[0].as_u64() != Some(DELTA_SNAPSHOT));
        let stored = BTreeMap::from_iter(values.map(|(channel, it)| (channel.as_str(), it)));
        let mut channels = Channels::new();
        for (channel, description) in &stored {
            self.add(&mut channels, side, *channel, description).await?;
        }
        let mut tasks = self.changed(side, ROOT_WRITES);
        tasks.retain(|name| name.get(1..) >= writes_from.get(1..));
        let skipped = tasks.len().saturating_sub(2 * ELEMENTS_MAX);
        for name in &tasks[skipped..] {
            let packed = self.read(side, name).await?.ok_or(Unreadable)?;
            let mut rest = &packed[..];
            while let Some((len, tail)) = rest.split_first_chunk() {
                let write;
                (write, rest) =
                    tail.split_at_checked(u32::from_be_bytes(*len) as usize).ok_or(Unreadable)?;
                let write = unpack(write).ok_or(Unreadable)?;
                if !stored.contains_key(&write[3].as_str()) {
                    self.add(&mut channels, side, write[3].as_str(), &write[4]).await?;
                }
            }
        }
        Ok((channels, skipped > 0))
    }

    /// Returns an element's value, or a placeholder.
    pub async fn value(
        &mut self,
        side: usize,
        mut element: Element,
    ) -> Outcome<Result<Json, &'static str>> {
        let blob = loop {
            match element {
                Element::Inline(payload) => break Some(payload),
                Element::Blob(name) => break self.read(side, &name).await?,
                Element::Entry(_, name) => element = whole(&self.record(side, &name).await?[1])?,
            }
        };
        let payload = blob.ok_or(TOO_LARGE).and_then(decompress);
        self.charge(payload.as_ref().map_or(VALUE_BYTES_MAX, Vec::len))?;
        Ok(payload.and_then(|payload| decode(&payload)))
    }

    async fn record(&mut self, side: usize, name: &[u8]) -> Outcome<Packed> {
        Ok(self.read(side, name).await?.and_then(|packed| unpack(&packed)).ok_or(Unreadable)?)
    }

    async fn add(
        &mut self,
        channels: &mut Channels,
        side: usize,
        channel: Option<&str>,
        description: &Packed,
    ) -> Outcome {
        let channel = channel.ok_or(Unreadable)?;
        if INTERNAL_CHANNELS.iter().any(|prefix| channel.starts_with(prefix)) {
            return Ok(());
        }
        let parts = match (description[0].as_u64(), description[1].as_map()) {
            (Some(DICT), Some(items)) => items.iter().map(|(key, it)| (key.as_str(), it)).collect(),
            _ => vec![(None, description)],
        };
        for (key, description) in parts {
            let key =
                if description[0].as_u64() == Some(HIDDEN_KEYS) { Some("(keys)") } else { key };
            let name = key.map_or_else(|| channel.to_owned(), |key| format!("{channel}.{key}"));
            self.charge(NAME_BYTES + name.len())?;
            channels.entry(name).or_default().extend(match description[0].as_u64() {
                Some(LIST) => self.list(side, description).await?,
                Some(TRANSCRIPT) => self.transcript(side, description).await?,
                _ => vec![whole(description)?],
            });
        }
        Ok(())
    }

    async fn list(&mut self, side: usize, description: &Packed) -> Outcome<Vec<Element>> {
        let (len, digests) =
            description[1].as_u64().zip(description[2].as_slice()).ok_or(Unreadable)?;
        let (chunks, mut elements) = ((len / CHUNK_LEN).count_ones() as usize, Vec::new());
        for (at, digest) in digests.chunks(DIGEST_BYTES).enumerate() {
            let digests = match at < chunks {
                true => self.read(side, &[b"l", digest].concat()).await?.ok_or(Unreadable)?,
                false => digest.to_vec(),
            };
            self.charge(digests.len() / DIGEST_BYTES * NAME_BYTES)?;
            elements.extend(digests.chunks(DIGEST_BYTES).map(blob));
        }
        Ok(elements)
    }

    async fn transcript(&mut self, side: usize, description: &Packed) -> Outcome<Vec<Element>> {
        let (mut transcript, mut end) =
            (description[1].clone(), description[2].as_u64().ok_or(Unreadable)?);
        let mut entries = Vec::new();
        // LangGraph generates these IDs, and they need no quoting.
        while let Some(id) = transcript.as_str() {
            let head = self.record(side, format!("t%\0{id}").as_bytes()).await?;
            let fork = head[1].as_u64().ok_or(Unreadable)?;
            for before in (fork..end).rev() {
                self.charge(NAME_BYTES + id.len())?;
                entries.push(format!("e%\0{id}\0{}", before + 1).into_bytes());
            }
            (transcript, end) = (head[0].clone(), end.min(fork));
        }
        Ok(entries
            .into_iter()
            .rev()
            .map(|name| Element::Entry(self.has_changed(&name).then_some(side), name))
            .collect())
    }
}

fn blob(digest: &[u8]) -> Element {
    Element::Blob([b"b", digest].concat())
}

fn whole(description: &Packed) -> Result<Element, Unreadable> {
    match (description[0].as_u64(), description[1].as_slice()) {
        (Some(SMALL | HIDDEN_KEYS), Some(payload)) => Ok(Element::Inline(payload.to_vec())),
        (Some(BLOB), Some(digest)) => Ok(blob(digest)),
        _ => Err(Unreadable),
    }
}
