//! Estimates the stream entries and pending entries that a command touches.

use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::compat::newer_syntax;
use cairn_protocol::number::parse_u64;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Argv;
use cairn_store::Db;

use crate::commands::streams::{StreamReadRequest, trimmed_entries};
use crate::entry::engine::Engine;
use crate::values::stream::Stream;
use crate::values::stream::idempotent_producers::Producers;

/// A count argument up to this size is used directly as the estimate, since inspecting the stream
/// would cost more than it saves.
const SMALL_COUNT: u64 = 16;
/// XAUTOCLAIM's default COUNT.
const AUTOCLAIM_DEFAULT_COUNT: u64 = 100;

/// Whether XADD or XTRIM may consult consumer groups about trimmed entries (since engine version
/// 3).
pub(crate) fn is_group_aware_trim(spec: &Spec, argv: Argv<'_>) -> bool {
    match spec.id {
        CommandId::XAdd => newer_syntax::XAddNewerOptions::of(argv).has_ref_policy,
        CommandId::XTrim => newer_syntax::has_reference_option(argv),
        _ => false,
    }
}

impl Engine {
    /// Estimates the entries touched in the stream at argument `at`. None if the command will find
    /// nothing or hit corruption.
    pub(super) fn entries_affected(&self, op: &OpRef<'_>, at: usize) -> Option<u64> {
        let (argv, view) = (op.argv(), self.store.view());
        let stream = || Stream::of(&view, &self.record(Db(op.db), argv.get(at)?)?).ok();
        let group = |name: &[u8]| stream()?.groups()?.group(name).ok()?;
        Some(match op.command {
            CommandId::XAdd | CommandId::XTrim => {
                trimmed_entries(&view, &stream()?, argv, op.command == CommandId::XAdd)
            }
            CommandId::XReadGroup => {
                let request = StreamReadRequest::parse(argv, true).ok()?;
                if request.count <= SMALL_COUNT && request.claim_ms.is_none() {
                    return Some(request.count);
                }
                let (stream, group) = (stream()?, group(request.group_and_consumer()?.0)?);
                let found = match request.id_of(at) {
                    b">" => stream.len() - stream.seek(group.last.next()?).ok()?.place,
                    _ => group.pending,
                };
                found.min(request.count) + request.claim_ms.map_or(0, |_| group.pending)
            }
            CommandId::XAutoClaim => {
                let mut count =
                    argv.iter().skip(6).skip_while(|word| !word.eq_ignore_ascii_case(b"COUNT"));
                let count = count.nth(1).map_or(Some(AUTOCLAIM_DEFAULT_COUNT), parse_u64)?;
                group(argv.get(2)?)?.pending.min(count.saturating_mul(10))
            }
            CommandId::XCfgSet => Producers::stored(stream()?.groups()?.0).ok()?,
            CommandId::XGroupDelConsumer | CommandId::XGroupDestroy => group(argv.get(3)?)?.pending,
            _ => argv.len() as u64,
        })
    }
}
