//! After a crash a pool holds exactly one epoch: every block reachable from the root is intact,
//! correctly counted and marked as used, and no other is. Its indexes agree with its keys.

use std::sync::Arc;

use cairn_engine::check_indexes;
use cairn_protocol::ids::NodeId;
use cairn_store::check::{check, with_read_only};
use cairn_store::persist::Mem;

use super::{Result, Violation};

/// Checks the pool of a stopped node.
///
/// # Errors
/// The corruption found.
pub fn check_pool(id: NodeId, pool: Arc<Mem>) -> Result {
    let violation =
        |what| Err(Violation { invariant: "what a failure leaves of a pool is whole", what });
    match check(Arc::clone(&pool), true, &mut |_, _| {}) {
        Err(error) => violation(format!("the pool of {id} cannot be opened: {error}")),
        Ok(report) if !report.is_clean() => violation(format!(
            "the pool of {id} at epoch {}: {} blocks leaked, {} problems: {:?}",
            report.epoch, report.leaked_blocks, report.problem_count, report.problems
        )),
        Ok(_) => match with_read_only(pool, check_indexes) {
            Ok(report) if report.wrong.is_empty() => Ok(()),
            found => violation(format!("the indexes in the pool of {id}: {found:?}")),
        },
    }
}
