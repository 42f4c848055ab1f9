//! Operations on artifact keys. The engine stores only descriptors; the node manages the files.

use cairn_protocol::artifact::Artifact;
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{Cause, WireError};
use cairn_store::artifacts::value_of;
use cairn_store::{Db, Encoding, Key, Meta, Store, Type};

use crate::base::failure::Outcome;
use crate::keyspace::admission::MemoryGauge;
use crate::keyspace::{ReadContext, Touch, WriteContext};

const META: Meta = Meta { ty: Type::Artifact, encoding: Encoding::Raw, deadline_ms: None };

/// A step in binding an artifact to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArtifactStep {
    /// Creates a staging record that references the artifact, so that no node removes its file.
    /// Replies OK.
    Stage,
    /// Replaces the staging record with the key. Replies OK.
    Set,
    /// Like `Set` if the key does not exist. Otherwise drops the staging record and replies null.
    SetNew,
    /// Imports the key from another shard, with this expiry time.
    Import(Option<u64>),
}

impl ArtifactStep {
    /// Encodes the step as an operation, appending it to `out`.
    pub fn encode(self, out: &mut Vec<u8>, db: Db, key: &[u8], artifact: &Artifact) {
        let step = match self {
            ArtifactStep::Stage => vec![0],
            ArtifactStep::Set => vec![1],
            ArtifactStep::SetNew => vec![2],
            ArtifactStep::Import(until) => {
                [3].into_iter().chain(until.into_iter().flat_map(u64::to_le_bytes)).collect()
            }
        };
        let argv = [&b"_artifact"[..], key, &artifact.encode(), &step];
        encode_op(out, CommandId::InternalArtifact, db.0, Argv::from(&argv));
    }

    /// Returns the artifact that an operation binds to a key, if any.
    pub fn bound_by(op: &OpRef<'_>) -> Option<Artifact> {
        let argv = (op.command == CommandId::InternalArtifact).then(|| op.argv())?;
        let step = ArtifactStep::decode(argv.get(3)?)?;
        Artifact::decode(argv.get(2)?).filter(|_| step != ArtifactStep::Stage)
    }

    fn decode(bytes: &[u8]) -> Option<ArtifactStep> {
        match bytes {
            [0] => Some(ArtifactStep::Stage),
            [1] => Some(ArtifactStep::Set),
            [2] => Some(ArtifactStep::SetNew),
            [3, until @ ..] => {
                Some(ArtifactStep::Import(until.first_chunk().copied().map(u64::from_le_bytes)))
            }
            _ => None,
        }
    }
}

/// Applies an [`ArtifactStep`] to a key. Syntax: `_ARTIFACT key descriptor step`.
pub(super) fn change(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (artifact, step) =
        Artifact::decode(&argv[2]).zip(ArtifactStep::decode(&argv[3])).ok_or(WireError::Syntax)?;
    let (key, stage, value) = (cx.key(&argv[1]), cx.key(artifact.id.stage()), value_of(&artifact));
    let cost = Store::cost(key.bytes.len(), value.len() as u64);
    match step {
        ArtifactStep::Stage => {
            check_file_quota(cx, &key, &artifact)?;
            cx.reserve(cost)?;
            cx.store.put_record(&stage, META, &value)?;
        }
        ArtifactStep::Set | ArtifactStep::SetNew => {
            if cx.store.get(Db::STAGE, &stage)?.and_then(|record| record.artifact())
                != Some(artifact)
            {
                return Err(Cause::ArtifactLost
                    .error("the artifact took too long to reach a majority")
                    .into());
            }
            cx.store.remove_record(&stage)?;
            cx.admission.reset_headroom();
            if cx.exists(&key)? && step == ArtifactStep::SetNew {
                w.null();
                return Ok(());
            }
            check_file_quota(cx, &key, &artifact)?;
            cx.reserve(cost)?;
            cx.admission.reserved_bytes = artifact.len_bytes.saturating_add(cost);
            cx.put(&key, META, &value)?;
        }
        ArtifactStep::Import(deadline_ms) => {
            cx.reserve(cost)?;
            cx.put(&key, Meta { deadline_ms, ..META }, &value)?;
        }
    }
    w.ok();
    Ok(())
}

/// Checks that the file fits the tenant's quota, allowing for the file that it replaces.
fn check_file_quota(cx: &WriteContext<'_>, key: &Key<'_>, artifact: &Artifact) -> Outcome {
    if !cx.db.belongs_to_tenant() {
        return Ok(());
    }
    let freed_bytes = cx.store.get(cx.db, key)?.map_or(0, |record| record.file_bytes());
    let short = MemoryGauge::of_family(&cx.store, cx.db)?
        .filter(|it| !it.fits(artifact.len_bytes, freed_bytes));
    short.map_or(Ok(()), |gauge| Err(gauge.oom_error().into()))
}

/// Replies with the key's encoded artifact descriptor, or null if the key is missing. Syntax:
/// `_ARTIFACTOF key`.
pub(super) fn describe(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    match cx.find(&argv[1], Touch::Use)? {
        Some(record) => w.bulk(&record.artifact().ok_or(WireError::WrongType)?.encode()),
        None => w.null(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_protocol::artifact::{ArtifactId, KEY_BYTES_MAX};

    use super::*;
    use crate::commands::test::TestEngine;
    use crate::encode_key;

    const ARTIFACT: Artifact = Artifact { id: ArtifactId([5; 16]), len_bytes: 1 << 40, crc32: 7 };

    fn step(fixture: &mut TestEngine, step: ArtifactStep) -> String {
        let reply = fixture.internal(|out| step.encode(out, Db(0), b"a", &ARTIFACT));
        String::from_utf8_lossy(&reply).trim_end().to_owned()
    }

    fn sealed() -> TestEngine {
        let mut fixture = TestEngine::new();
        assert_eq!(
            [ArtifactStep::Stage, ArtifactStep::Set].map(|it| step(&mut fixture, it)),
            ["+OK"; 2]
        );
        fixture
    }

    #[test]
    fn setting_an_artifact_consumes_its_staging_record() {
        let mut fixture = sealed();
        assert_eq!(fixture.engine.store().len(Db::STAGE), 0);
        let lost = "-TRYAGAIN the artifact took too long to reach a majority: seal it again";
        assert_eq!(step(&mut fixture, ArtifactStep::Set), lost);
        assert_eq!(step(&mut fixture, ArtifactStep::Stage), "+OK");
        assert_eq!(step(&mut fixture, ArtifactStep::SetNew), "$-1");
        assert_eq!(fixture.engine.store().len(Db::STAGE), 0);
    }

    #[test]
    fn key_commands_work_and_value_commands_fail() {
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let mut fixture = sealed();
        fixture.check(&[
            ("TYPE a", "+artifact"),
            ("GET a", wrong),
            ("APPEND a x", wrong),
            ("SETRANGE a 0 x", wrong),
            ("HSET a f v", wrong),
            ("LPUSH a x", wrong),
            ("EXPIRE a 100", ":1"),
            ("COPY a b", ":1"),
            ("RENAME b c", "+OK"),
            ("MOVE c 1", ":1"),
            ("DUMP a", "-ERR an artifact cannot be serialized by DUMP: read it with CAIRN.READ"),
        ]);
        let (longest, longer) = ("k".repeat(KEY_BYTES_MAX), "k".repeat(KEY_BYTES_MAX + 1));
        fixture.check(&[(&format!("COPY a {longest}"), ":1")]);
        for command in ["COPY", "RENAME"] {
            let reply = fixture.run(&[command.as_bytes(), b"a", longer.as_bytes()]);
            let reply = String::from_utf8_lossy(&reply);
            assert!(reply.contains("the key of an artifact"), "{reply}");
        }
        let found = fixture.engine.store().artifacts().expect("it is sound");
        assert!(found.iter().filter(|it| it.artifact == ARTIFACT && !it.is_staged).count() >= 3);
    }

    #[test]
    fn key_migrates_with_its_ttl() {
        let (mut here, mut there, mut op) = (sealed(), TestEngine::new(), Vec::new());
        here.check(&[("PEXPIRE a 5000", ":1")]);
        let store = here.engine.store();
        let record = store.get(Db(0), &store.key(b"a")).unwrap().unwrap();
        encode_key(&mut op, &store.view(), Db(0), &record).unwrap();
        assert_eq!(there.internal(|out| out.extend_from_slice(&op)), b"+OK\r\n");
        there.check(&[("PTTL a", ":5000")]);
        assert_eq!(there.engine.store().artifacts().unwrap()[0].artifact, ARTIFACT);
    }
}
