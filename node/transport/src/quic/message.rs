//! Message framing on a stream: an envelope followed by its body.

use bytes::Bytes;
use cairn_protocol::cluster::wire::WireError;
use cairn_protocol::cluster::{Envelope, EnvelopeError, envelope};
use quinn::{Chunk, ReadError, RecvStream, SendStream, VarInt, WriteError};

/// Maximum buffer size to allocate for a message's declared length before its bytes have arrived.
const RESERVE_BYTES_MAX: usize = 64 << 10;
/// A full buffer grows to at most this multiple of the bytes received so far. The factor is large
/// because each growth copies the buffer.
const GROWTH: usize = 128;
/// Maximum size of one stream read.
const CHUNK_BYTES_MAX: usize = 1 << 20;
/// Error code of a cancelled stream.
const CANCELLED: VarInt = VarInt::from_u32(1);

/// An error while reading a message.
#[derive(Debug)]
pub(super) enum ReadMessageError {
    /// The bytes are not a valid message.
    Wire(WireError),
    /// The stream or connection was closed or reset.
    Lost(ReadError),
}

impl From<WireError> for ReadMessageError {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

impl From<EnvelopeError> for ReadMessageError {
    fn from(error: EnvelopeError) -> Self {
        Self::Wire(error.into())
    }
}

impl From<ReadError> for ReadMessageError {
    fn from(error: ReadError) -> Self {
        Self::Lost(error)
    }
}

/// Reads messages from a QUIC stream.
pub(super) struct MessageReader {
    stream: RecvStream,
    /// Bytes received but not yet consumed.
    arrived: Bytes,
}

impl MessageReader {
    pub fn new(stream: RecvStream) -> MessageReader {
        MessageReader { stream, arrived: Bytes::new() }
    }

    /// Reads and validates the envelope.
    pub async fn envelope(&mut self) -> Result<Envelope, ReadMessageError> {
        let bytes = self.take(envelope::BYTES).await?;
        Ok(Envelope::decode(&bytes)?)
    }

    /// Reads the body, which must end the stream.
    pub async fn body(&mut self, envelope: &Envelope) -> Result<Bytes, ReadMessageError> {
        let body = self.take(envelope.body_len()).await?;
        if !self.arrived.is_empty() || self.next().await?.is_some() {
            let why = "the message exceeds its declared length".to_owned();
            return Err(WireError::Head { kind: envelope.kind, why }.into());
        }
        Ok(body)
    }

    /// Waits for more data. Returns false at the end of the stream.
    pub async fn has_more(&mut self) -> Result<bool, ReadError> {
        while self.arrived.is_empty() {
            match self.next().await? {
                Some(bytes) => self.arrived = bytes,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Reads `wanted` bytes, or fewer at the end of the stream. Zero-copy if they arrive in one
    /// chunk. Otherwise the buffer grows only as bytes arrive.
    pub async fn take(&mut self, wanted: usize) -> Result<Bytes, ReadMessageError> {
        if wanted == 0 || !self.has_more().await? {
            return Ok(Bytes::new());
        }
        if self.arrived.len() >= wanted {
            return Ok(self.arrived.split_to(wanted));
        }
        let mut buffer = Vec::with_capacity(wanted.min(RESERVE_BYTES_MAX));
        buffer.extend_from_slice(&std::mem::take(&mut self.arrived));
        while buffer.len() < wanted {
            let Some(mut bytes) = self.next().await? else { break };
            let fits = bytes.len().min(wanted - buffer.len());
            if buffer.len() + fits > buffer.capacity() {
                buffer.reserve_exact(wanted.min((buffer.len() + fits) * GROWTH) - buffer.len());
            }
            buffer.extend_from_slice(&bytes.split_to(fits));
            self.arrived = bytes;
        }
        Ok(buffer.into())
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        let chunk = self.stream.read_chunk(CHUNK_BYTES_MAX, true).await?;
        Ok(chunk.map(|Chunk { bytes, .. }| bytes))
    }

    /// Tells the sender to stop sending.
    pub fn stop(&mut self) {
        // Fails only if the stream has already ended.
        let _ = self.stream.stop(CANCELLED);
    }
}

/// The sending end of a stream. If dropped mid-message, it resets the stream. quinn alone would
/// finish it as if it were complete.
pub(super) struct MessageWriter {
    stream: SendStream,
    is_complete: bool,
}

impl MessageWriter {
    pub fn new(stream: SendStream) -> MessageWriter {
        MessageWriter { stream, is_complete: false }
    }

    /// Sends the chunks and finishes the stream.
    pub async fn send(&mut self, mut chunks: Vec<Bytes>) -> Result<(), WriteError> {
        self.stream.write_all_chunks(&mut chunks).await?;
        // Cannot fail, since the stream has not been finished or reset.
        let _ = self.stream.finish();
        self.is_complete = true;
        Ok(())
    }

    /// Waits until the peer has received everything or stopped the stream.
    pub async fn delivered(&mut self) {
        let _ = self.stream.stopped().await;
    }
}

impl Drop for MessageWriter {
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = self.stream.reset(CANCELLED);
        }
    }
}
