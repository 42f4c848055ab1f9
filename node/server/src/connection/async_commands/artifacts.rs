//! Commands that write and read artifacts. See [`cairn_cluster::artifacts`] for how keys and files are kept
//! consistent.

use std::ffi::OsStr;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_cluster::artifacts::{Draft, run_blocking};
use cairn_engine::{ArtifactStep, EvictionPolicy};
use cairn_protocol::artifact::{Artifact, KEY_BYTES_MAX};
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::{Argv, Value};
use cairn_protocol::{Cause, WireError};
use cairn_replica::batch::Batch;
use cairn_store::Db;

use super::key_ops::{KeyOpError, KeyOps};
use super::tenants::TenantCommands;
use crate::clients::quota_reservations::DraftReservation;
use crate::commands::session::SessionDraft;
use crate::connection::Disconnected;
use crate::connection::caller::Caller;
use crate::connection::routes::Routes;
use crate::connection::scratch_buffers::Scratch;
use crate::connection::socket::Socket;

/// Maximum reply size of CAIRN.READ.
const READ_BYTES_MAX: u64 = 64 << 20;
/// Maximum attempts to seal an artifact. Its stage may be garbage-collected during a long transfer,
/// but a retry is fast because the file is already replicated.
const SEAL_ATTEMPTS: usize = 3;

const NO_DRAFT: &str = "ERR this connection has no draft for that key: CAIRN.CREATE begins one";
const NOT_OWN_USER: &str = "NOADOPT only a client on the Unix socket that runs as the node's user, or as root, may \
                            name a file: copy it with CAIRN.CREATE";

impl From<WireError> for KeyOpError {
    fn from(error: WireError) -> KeyOpError {
        KeyOpError::Reply(error.text().into_owned())
    }
}

/// Executes one client's artifact commands.
pub(super) struct ArtifactCommands<'a> {
    caller: &'a mut Caller,
    routes: &'a mut Routes,
    socket: &'a Socket,
}

impl<'a> ArtifactCommands<'a> {
    pub(super) fn new(caller: &'a mut Caller, routes: &'a mut Routes, socket: &'a Socket) -> Self {
        ArtifactCommands { caller, routes, socket }
    }

    fn keys(&mut self) -> KeyOps<'_> {
        KeyOps::new(self.caller, self.routes)
    }

    /// Executes an artifact command.
    pub(in crate::connection) async fn run(
        &mut self,
        scratch: &mut Scratch,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<(), Disconnected> {
        let done = match spec.id {
            CommandId::ArtifactCreate => self.create_draft(scratch, argv).await,
            CommandId::ArtifactWrite => self.write_draft(&mut scratch.out, argv).await,
            CommandId::ArtifactSeal => self.seal_draft(&mut scratch.out, argv).await,
            CommandId::ArtifactAdopt => self.adopt_file(&mut scratch.out, argv).await,
            CommandId::ArtifactRead => self.read_artifact(&mut scratch.out, argv).await,
            _ => self.describe_artifact(&mut scratch.out, &argv[1]).await,
        };
        match done {
            Ok(()) => {}
            Err(KeyOpError::Reply(text)) => self.caller.writer(&mut scratch.out).error_text(&text),
            Err(KeyOpError::Closed) => return Err(Disconnected),
        }
        Ok(())
    }

    /// CAIRN.CREATE key size
    async fn create_draft(
        &mut self,
        scratch: &mut Scratch,
        argv: Argv<'_>,
    ) -> Result<(), KeyOpError> {
        let (key, len_bytes) = (checked_key(&argv[1])?, number(&argv[2])?);
        self.caller.session.draft = None;
        let held = self.reserve_draft(len_bytes).await?;
        let artifact_store = Arc::clone(&self.caller.thread.shared.artifacts.artifact_store);
        // A descriptor would let a tenant grow the file, and keep it after the draft is dropped.
        let passes = self.caller.client.unixsocket.is_some()
            && self.caller.session.user.tenant().is_none()
            && !self.caller.session.is_silent();
        let made = run_blocking(move || {
            let draft = Draft::create(&artifact_store, len_bytes)?;
            Ok((passes.then(|| draft.writer()).transpose()?, Arc::new(draft)))
        });
        let (file, draft) = made.await?;
        self.caller.session.draft = Some(Box::new(SessionDraft {
            db: self.caller.session.db,
            key: key.to_vec(),
            draft,
            held,
        }));
        self.caller.writer(&mut scratch.out).ok();
        if let Some(file) = file {
            self.socket.flush_with(&mut scratch.out, file.as_fd()).await?;
        }
        Ok(())
    }

    /// Charges a draft against the tenant's memory quota. With an eviction policy, existing data
    /// does not count, since sealing evicts as needed.
    async fn reserve_draft(&self, len_bytes: u64) -> Result<Option<DraftReservation>, WireError> {
        let limited = self.caller.session.user.tenant().filter(|tenant| tenant.memory_bytes > 0);
        let Some((account, tenant)) = self.caller.session.account().zip(limited) else {
            return Ok(None);
        };
        let data_bytes = match tenant.policy {
            EvictionPolicy::NoEviction => {
                TenantCommands::new(self.caller).read_family_bytes(tenant.db).await?
            }
            _ => 0,
        };
        account.reserve_draft(len_bytes, tenant.memory_bytes.saturating_sub(data_bytes)).map(Some)
    }

    fn draft_for(&self, key: &[u8]) -> Result<Arc<Draft>, String> {
        let own = self
            .caller
            .session
            .draft
            .as_ref()
            .filter(|own| own.db == self.caller.session.db && own.key == key);
        own.map(|own| Arc::clone(&own.draft)).ok_or_else(|| NO_DRAFT.to_owned())
    }

    /// CAIRN.WRITE key offset bytes
    async fn write_draft(&self, out: &mut Vec<u8>, argv: Argv<'_>) -> Result<(), KeyOpError> {
        let (draft, offset, bytes) =
            (self.draft_for(&argv[1])?, number(&argv[2])?, argv[3].to_vec());
        run_blocking(move || draft.write(offset, &bytes)).await?;
        self.caller.writer(out).ok();
        Ok(())
    }

    /// CAIRN.SEAL key [NX]
    async fn seal_draft(&mut self, out: &mut Vec<u8>, argv: Argv<'_>) -> Result<(), KeyOpError> {
        let (step, draft) = (last_step(argv, 2)?, self.draft_for(&argv[1])?);
        let artifact = run_blocking(move || draft.seal()).await?;
        let _held = self.caller.session.draft.take().map(|own| own.held);
        let is_set = self.set_artifact(&argv[1], artifact, step).await?;
        self.answer_set(out, is_set);
        Ok(())
    }

    /// CAIRN.ADOPT key path [NX]
    async fn adopt_file(&mut self, out: &mut Vec<u8>, argv: Argv<'_>) -> Result<(), KeyOpError> {
        let (key, step) = (checked_key(&argv[1])?, last_step(argv, 3)?);
        if !self.caller.client.is_own_user || self.caller.session.user.tenant().is_some() {
            return Err(NOT_OWN_USER.to_owned().into());
        }
        let artifact_store = Arc::clone(&self.caller.thread.shared.artifacts.artifact_store);
        let (path, taking) =
            (PathBuf::from(OsStr::from_bytes(&argv[2])), Arc::clone(&artifact_store));
        let (artifact, source) = run_blocking(move || Draft::adopt(&taking, &path)).await?;
        let set = self.set_artifact(key, artifact, step).await;
        // If the outcome is unknown, leave the file read-only and linked both at its original path
        // and as an artifact.
        let is_set = match set {
            Err(KeyOpError::Closed) => return Err(KeyOpError::Closed),
            _ => matches!(set, Ok(true)),
        };
        run_blocking(move || {
            match is_set {
                true => source.unlink_original(&artifact_store, artifact.id),
                false => source.restore(&artifact_store, artifact.id),
            }
            Ok(())
        })
        .await?;
        self.answer_set(out, set?);
        Ok(())
    }

    fn answer_set(&self, out: &mut Vec<u8>, is_set: bool) {
        match is_set {
            true => self.caller.writer(out).ok(),
            false => self.caller.writer(out).null(),
        }
    }

    /// Replicates a local artifact and assigns it to `key` with the step `last`. Returns false if
    /// NX finds an existing key.
    async fn set_artifact(
        &mut self,
        key: &[u8],
        artifact: Artifact,
        last: ArtifactStep,
    ) -> Result<bool, KeyOpError> {
        let (artifacts, db) =
            (Arc::clone(&self.caller.thread.shared.artifacts), Db(self.caller.session.db));
        // Protect the file from garbage collection while waiting for a leader.
        let artifact_store = Arc::clone(&artifacts.artifact_store);
        let _pin = run_blocking(move || Ok(artifact_store.pin_file(artifact.id))).await?;
        let spec = CommandId::InternalArtifact.spec();
        let push = |step: ArtifactStep| {
            move |batch: &mut Batch| {
                batch.push_encoded(spec, |out| step.encode(out, db, key, &artifact));
            }
        };
        let mut lost = String::new();
        for _ in 0..SEAL_ATTEMPTS {
            self.keys().execute_on_key(key, push(ArtifactStep::Stage)).await?;
            let (route, shards) = (self.routes.current_route(), &self.caller.thread.shared.shards);
            match self.socket.wait_sending_messages(artifacts.replicate(artifact, &route)).await? {
                // The shard was removed meanwhile, and another one owns the key.
                Err(why)
                    if shards.is_sharded() && shards.table().route(route.shard()).is_none() =>
                {
                    lost = why;
                    continue;
                }
                outcome => outcome?,
            }
            match self.keys().execute_on_key(key, push(last)).await {
                Err(KeyOpError::Reply(text)) if Cause::of(&text) == Some(Cause::ArtifactLost) => {
                    lost = text
                }
                reply => return Ok(reply? != Value::Null),
            }
        }
        Err(lost.into())
    }

    /// CAIRN.READ key offset count [ID id]
    async fn read_artifact(&mut self, out: &mut Vec<u8>, argv: Argv<'_>) -> Result<(), KeyOpError> {
        let (offset, count) = (number(&argv[2])?, number(&argv[3])?);
        let wanted = match argv.len() {
            4 => None,
            6 if argv[4].eq_ignore_ascii_case(b"ID") => Some(&argv[5]),
            _ => return Err(WireError::Syntax.into()),
        };
        let Some(artifact) = self.keys().artifact_at(&argv[1]).await? else {
            self.caller.writer(out).null();
            return Ok(());
        };
        if wanted.is_some_and(|id| id != artifact.id.to_string().as_bytes()) {
            return Err(format!("CHANGED the key holds the artifact {} now", artifact.id).into());
        }
        let len_bytes = count.min(artifact.len_bytes.saturating_sub(offset));
        if len_bytes > READ_BYTES_MAX {
            return Err(format!(
                "ERR one CAIRN.READ returns {READ_BYTES_MAX} bytes at most: read it in chunks"
            )
            .into());
        }
        // The bytes are held as they were read, and as the reply.
        self.caller.client.buffers.replies.grow(2 * len_bytes as usize).await?;
        let bytes =
            self.caller.thread.shared.artifacts.read(artifact, offset, count, offset == 0).await?;
        self.caller.writer(out).bulk(&bytes);
        Ok(())
    }

    /// CAIRN.STAT key
    async fn describe_artifact(&mut self, out: &mut Vec<u8>, key: &[u8]) -> Result<(), KeyOpError> {
        let found = self.keys().artifact_at(key).await?;
        let mut w = self.caller.writer(out);
        let Some(Artifact { id, len_bytes, crc32 }) = found else {
            w.null();
            return Ok(());
        };
        w.map(4);
        w.bulk(b"id");
        w.bulk(id.to_string().as_bytes());
        w.bulk(b"bytes");
        w.int(len_bytes as i64);
        w.bulk(b"crc32");
        w.int(crc32.into());
        w.bulk(b"tier");
        w.bulk(match self.caller.thread.shared.artifacts.artifact_store.tier_of(id) {
            Some(0) => b"hot",
            Some(_) => b"cold",
            None => b"none",
        });
        Ok(())
    }
}

fn number(text: &[u8]) -> Result<u64, WireError> {
    parse_u64(text).filter(|number| i64::try_from(*number).is_ok()).ok_or(WireError::NotInteger)
}

fn checked_key(key: &[u8]) -> Result<&[u8], String> {
    match key.len() {
        ..=KEY_BYTES_MAX => Ok(key),
        len => Err(format!(
            "ERR an artifact's key is limited to {KEY_BYTES_MAX} bytes, and this one has {len}"
        )),
    }
}

/// Parses the optional NX at position `at` into the step that binds the artifact to its key.
fn last_step(argv: Argv<'_>, at: usize) -> Result<ArtifactStep, WireError> {
    match argv.get(at) {
        None => Ok(ArtifactStep::Set),
        Some(word) if word.eq_ignore_ascii_case(b"NX") && argv.len() == at + 1 => {
            Ok(ArtifactStep::SetNew)
        }
        Some(_) => Err(WireError::Syntax),
    }
}
