//! Bounds the commands that a full family still allows even though they use space: deliveries,
//! renames, moves, field TTLs and rollbacks.
//!
//! Workers need them to drain a full queue, so they get a *grace* allowance beyond the limit that
//! no other write can consume. The bound also applies in transactions and scripts.

use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::command::spec::Space;
use cairn_protocol::compat::Rule;
use cairn_protocol::op::OpRef;
use cairn_store::{Db, Role, Store, StoreError};

use super::MemoryGauge;
use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;

/// The grace allowance, as a multiple of the margin by which any write may exceed the limit.
const GRACE_MARGINS: u64 = 4;

impl MemoryGauge {
    /// Returns a family's gauge with its margin widened to the grace allowance. Returns `None` if
    /// there is no limit, or before engine version 4.
    pub(crate) fn with_grace(store: &Store, db: Db) -> Result<Option<MemoryGauge>, StoreError> {
        let gauge =
            MemoryGauge::of_family(store, db)?.filter(|_| store.supports(Rule::WriteAdmission));
        Ok(gauge.map(|it| MemoryGauge { margin_bytes: it.margin_bytes * GRACE_MARGINS, ..it }))
    }

    /// Returns an error if a command's spec and arguments show that it may exceed the grace. Other
    /// commands check in their handlers.
    pub(crate) fn check_growth(
        store: &Store,
        op: &OpRef<'_>,
    ) -> Result<Option<WireError>, StoreError> {
        let (spec, db) = (op.command.spec(), Db(op.db));
        let bytes = match spec.space {
            Space::Moved | Space::FieldTtls if spec.id != CommandId::HPersist => {
                op.argv().total_bytes() as u64
            }
            Space::Deleted | Space::Database | Space::Family | Space::Merged => return Ok(None),
            // In a branch, even removing part of a value uses space, because shared blocks must be
            // copied.
            _ if db.belongs_to_tenant()
                && db.member() >= Db::CLASSIC
                && !spec.is_maintenance()
                && store.view().role(db)? == Some(Role::Branch) =>
            {
                0
            }
            _ => return Ok(None),
        };
        Ok(MemoryGauge::with_grace(store, db)?
            .filter(|it| !it.fits(bytes, 0))
            .map(|it| it.oom_error()))
    }
}

impl WriteContext<'_> {
    /// Like [`MemoryGauge::with_grace`], but returns `None` for keys migrating in from another
    /// shard.
    pub(crate) fn grace(&self, db: Db) -> Outcome<Option<MemoryGauge>> {
        Ok(MemoryGauge::with_grace(&self.store, db)?.filter(|_| !self.is_importing))
    }

    /// Checks that `bytes` of growth fit within the grace allowance of `db`'s family.
    pub(crate) fn admit_growth(&self, db: Db, bytes: u64) -> Outcome {
        let short = self.grace(db)?.filter(|gauge| bytes > 0 && !gauge.fits(bytes, 0));
        short.map_or(Ok(()), |gauge| Err(gauge.oom_error().into()))
    }

    /// Checks that replacing the keys of `to` with those of `from`, for each `(to, from)` pair,
    /// stays within the grace allowance. Data retained only by a tenant's snapshots and branches is
    /// not counted, since the new keys may come from there.
    pub(crate) fn admit_replacements(&self, pairs: &[(Db, Db)]) -> Outcome {
        let view = self.store.view();
        for (db, _) in pairs {
            let Some(gauge) = self.grace(*db)? else { continue };
            let (mut pending_added_bytes, mut pending_freed_bytes) = (0, 0);
            for (to, from) in pairs.iter().filter(|(to, _)| to.family() == db.family()) {
                let inherited_bytes = self.db_meta(*to)?.inherited_bytes;
                pending_added_bytes +=
                    view.bytes_with_derived(*from).saturating_sub(inherited_bytes);
                pending_freed_bytes += view.bytes_with_derived(*to).saturating_sub(inherited_bytes);
            }
            let gauge = MemoryGauge { held_bytes: view.family_bytes(*db)?, ..gauge };
            if pending_added_bytes > pending_freed_bytes
                && !gauge.fits(pending_added_bytes, pending_freed_bytes)
            {
                return Err(gauge.oom_error().into());
            }
        }
        Ok(())
    }

    /// Checks that the family may create another snapshot or branch of `from`.
    pub(crate) fn admit_fork(&self, from: Db, role: Role) -> Outcome {
        let Some(gauge) = self.grace(from)? else { return Ok(()) };
        // A branch is not charged for inherited data. Without this check, each nested branch could
        // grow the data by the full limit again.
        let is_too_large = role == Role::Branch
            && from.member() >= Db::CLASSIC
            && self.store.view().bytes_with_derived(from)
                > gauge.ceiling_bytes().saturating_add(gauge.limit_bytes);
        match is_too_large || from.belongs_to_tenant() && !gauge.fits(0, 0) {
            true => Err(gauge.oom_error().into()),
            false => Ok(()),
        }
    }
}
