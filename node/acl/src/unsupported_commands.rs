//! Commands and categories that Redis, its modules or Valkey have, and Cairn lacks.
//!
//! Rules written for those servers may name them. Such a rule is dropped, since there is nothing to allow or forbid.
//! Any other unknown name is refused: a misspelled `-flushall` must not pass.

use cairn_protocol::glob;

/// Glob patterns of the commands and categories that Cairn lacks. Source: COMMAND LIST and ACL CAT
/// of Redis 8.8 and Valkey 9.1, and the modules' manuals.
const NAMES: &str = "\
    @array @bloom @cuckoo @cms @topk @tdigest @timeseries @json @search @vectorset @ratelimit @rate_limit \
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
    arring arscan arseek arset trimslots xidmprecord sflush gcra gcrasetvalue stralgo clusterscan \
    sentinel sentinel|* cluster|migration cluster|syncslots cluster|flushslot cluster|*slotmigrations \
    cluster|migrateslots client|import-source script|show \
    bf.* cf.* cms.* topk.* tdigest.* ts.* timeseries.* json.* ft.* _ft.* search.* graph.* rg.*";

/// Whether the lowercase `name` is a command or `@category` that only other servers have.
pub(crate) fn is_known_elsewhere(name: &str) -> bool {
    NAMES.split(' ').any(|pattern| glob::matches(pattern.as_bytes(), name.as_bytes(), false))
}
