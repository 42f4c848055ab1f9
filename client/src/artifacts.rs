//! Artifacts: files stored under keys. Transfers use dedicated connections to avoid head-of-line
//! blocking.

use std::path::{self, Path};

use cairn_protocol::resp::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::{Error, io_error};
use crate::reply::{FromValue, Pairs, read, unexpected};

const CHUNK_BYTES: u64 = 4 << 20;

/// One version of an [artifact](crate#artifacts), from [`Client::artifact`].
#[derive(Clone, Debug)]
pub struct Artifact {
    client: Client,
    key: Vec<u8>,
    /// Unique for each stored artifact.
    pub id: String,
    /// Size in bytes.
    pub len_bytes: u64,
    /// CRC-32 of the contents, as computed by zlib.
    pub crc32: u32,
}

/// # Errors
/// All methods: see [`Error`].
impl Client {
    /// Atomically stores `source`, which must be `len_bytes` long, as the key's artifact. `source`
    /// is read only once, so losing the node after the first bytes are sent is an error.
    pub async fn put_artifact(
        &self,
        key: impl AsRef<[u8]>,
        len_bytes: u64,
        source: impl AsyncRead + Unpin,
    ) -> Result<(), Error> {
        self.upload(key.as_ref(), len_bytes, source, false).await.map(drop)
    }

    /// Like [`Client::put_artifact`], but only if the key is missing. Returns whether the artifact
    /// was stored.
    pub async fn put_artifact_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        len_bytes: u64,
        source: impl AsyncRead + Unpin,
    ) -> Result<bool, Error> {
        self.upload(key.as_ref(), len_bytes, source, true).await
    }

    /// CAIRN.ADOPT: moves a file into the node without a copy. The client must be on the Unix socket.
    pub async fn adopt_artifact(
        &self,
        key: impl AsRef<[u8]>,
        file: impl AsRef<Path>,
    ) -> Result<(), Error> {
        let file = path::absolute(file).map_err(io_error)?.into_os_string();
        self.call_slow(Cmd::new("CAIRN.ADOPT").arg(key).arg(file.as_encoded_bytes())).await
    }

    /// CAIRN.STAT: returns the key's current artifact.
    pub async fn artifact(&self, key: impl AsRef<[u8]>) -> Result<Option<Artifact>, Error> {
        let stat: Option<Pairs<String, Value>> =
            self.call(Cmd::new("CAIRN.STAT").arg(&key)).await?;
        let Some(Pairs(fields)) = stat else { return Ok(None) };
        let field =
            |name| fields.iter().find(|it| it.0 == name).map_or(Value::Null, |it| it.1.clone());
        Ok(Some(Artifact {
            client: self.clone(),
            key: key.as_ref().to_vec(),
            id: read(field("id"))?,
            len_bytes: read(field("bytes"))?,
            crc32: read::<u64>(field("crc32"))? as u32,
        }))
    }

    /// An early return closes the connection, which makes the node discard the partial upload.
    async fn upload(
        &self,
        key: &[u8],
        len_bytes: u64,
        mut source: impl AsyncRead + Unpin,
        if_absent: bool,
    ) -> Result<bool, Error> {
        let draft = self.begin_dedicated(Cmd::new("CAIRN.CREATE").arg(key).uint(len_bytes)).await?;
        let mut offset = 0;
        loop {
            let mut piece = Vec::with_capacity(CHUNK_BYTES.min(len_bytes - offset) as usize);
            (&mut source).take(CHUNK_BYTES).read_to_end(&mut piece).await.map_err(io_error)?;
            let end = offset + piece.len() as u64;
            if end > len_bytes || piece.is_empty() && end < len_bytes {
                return Err(Error::Usage(format!("the source does not have {len_bytes} bytes")));
            }
            if piece.is_empty() {
                break;
            }
            let write = Cmd::new("CAIRN.WRITE").arg(key).uint(offset).arg_owned(piece);
            self.call_on::<()>(&draft.connection, write).await?;
            offset = end;
        }
        let seal = Cmd::new("CAIRN.SEAL").arg(key).flag("NX", if_absent);
        let sealed: Option<()> = self.call_on(&draft.connection, seal).await?;
        self.idle_connections().put(draft);
        Ok(sealed.is_some())
    }

    pub(crate) async fn call_slow<T: FromValue>(&self, cmd: Cmd) -> Result<T, Error> {
        self.call_dedicated(cmd, self.options().reply_timeout, |_| None).await
    }
}

/// # Errors
/// All methods: see [`Error`]. The code is `CHANGED` if the key no longer holds this artifact.
impl Artifact {
    /// CAIRN.READ: reads `count` bytes (at most 64 MiB), or fewer at the end of the artifact.
    pub async fn read_at(&self, offset: u64, count: u64) -> Result<Vec<u8>, Error> {
        let cmd = Cmd::new("CAIRN.READ").arg(&self.key).uint(offset).uint(count);
        let bytes: Option<_> = self.client.call_slow(cmd.arg("ID").arg(&self.id)).await?;
        bytes.ok_or_else(|| Error::Server("CHANGED the artifact was deleted".into()))
    }

    /// Writes the contents to `sink` and flushes it. After a failover, resumes on the next node.
    pub async fn copy_to(&self, mut sink: impl AsyncWrite + Unpin) -> Result<(), Error> {
        let mut offset = 0;
        while offset < self.len_bytes {
            let piece = self.next_piece(offset).await?;
            sink.write_all(&piece).await.map_err(io_error)?;
            offset += piece.len() as u64;
        }
        sink.flush().await.map_err(io_error)
    }

    /// Reads at least one byte.
    pub(crate) async fn next_piece(&self, offset: u64) -> Result<Vec<u8>, Error> {
        match self.read_at(offset, CHUNK_BYTES).await? {
            piece if piece.is_empty() => unexpected("the rest of an artifact", &Value::Bulk(piece)),
            piece => Ok(piece),
        }
    }
}
