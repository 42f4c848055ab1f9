//! `cairn restore --follow`: keeps a [standby](cairn_cluster::restore::standby) at the newest point.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_cluster::artifacts::file_store;
use cairn_cluster::restore::point::{Base, Point};
use cairn_cluster::restore::pool::RestoredPool;
use cairn_cluster::restore::standby::{self, Journal, Pools, State};
use cairn_host::file_ownership::{Owner, is_running_as_root};
use cairn_host::temp_dir;
use cairn_host::units::rfc3339;
use cairn_host::{clock, entropy, signals};
use cairn_protocol::artifact::ArtifactId;
use cairn_protocol::ids::ShardId;
use cairn_replica::log_records::Record;

use super::{directory, download};
use crate::args::RestoreArgs;
use crate::repository::{
    Error, Fault, LATEST, PRESENCE_INTERVAL, Repository, Result, Target, artifacts_in,
};
use crate::{ProblemLog, log_line, print_line};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const TAKEOVER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// An older point means that the uploader has stopped.
const STALE_AFTER_MS: u64 = 60_000;
/// A point of another stream, such as a single backup, costs a rebuild. The standby first waits this
/// long for its own stream.
const FORK_DELAY: Duration = Duration::from_secs(7);

/// Follows until a node takes over. The process may exit at any moment.
pub(super) fn follow(
    args: &RestoreArgs,
    repository: &Repository,
) -> std::result::Result<(), String> {
    let (dir, mut pools) = (&args.dir, Pools::new());
    signals::on_stop(|| std::process::exit(0));
    if is_running_as_root() && Owner::of(dir).is_some_and(|owner| !owner.is_root()) {
        return Err(format!(
            "{} belongs to another user, who could not take over root's files: run the \
             standby as that user",
            dir.display()
        ));
    }
    let _lock = directory::lock(dir)?;
    let state = if standby::is_in(dir) {
        exit_if_wanted(dir);
        standby::replay(dir, &mut pools)?
    } else {
        directory::claim(dir)?;
        let _ = temp_dir::named(dir, standby::FOLDER)?.keep();
        State::default()
    };
    if !state.timeline.is_empty()
        && args.timeline.as_ref().is_some_and(|it| *it != state.timeline && it != LATEST)
    {
        return Err(format!(
            "{} follows the timeline {}: choose another --dir",
            dir.display(),
            state.timeline
        ));
    }
    let watched = dir.clone();
    std::thread::spawn(move || {
        loop {
            exit_if_wanted(&watched);
            std::thread::sleep(TAKEOVER_POLL_INTERVAL);
        }
    });
    let mut standby = Standby {
        args,
        repository,
        state,
        pools,
        verified: BTreeSet::new(),
        verifier: None,
        advanced_at: clock::now(),
        listed_at: clock::now(),
    };
    let mut log = ProblemLog::default();
    loop {
        log.update(match standby.poll() {
            Ok(()) => standby.staleness(),
            Err(Error { fault: Fault::Unavailable, message }) => Some(message),
            Err(error) => return Err(error.message),
        });
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn exit_if_wanted(dir: &Path) {
    if standby::is_wanted(dir) {
        log_line(&format!("a node is taking over {}", dir.display()));
        std::process::exit(0);
    }
}

struct Standby<'a> {
    args: &'a RestoreArgs,
    repository: &'a Repository,
    state: State,
    pools: Pools,
    advanced_at: Instant,
    listed_at: Instant,
    /// The current bases that have been read.
    verified: BTreeSet<Base>,
    verifier: Option<(Base, JoinHandle<Result<()>>)>,
}

impl Standby<'_> {
    fn staleness(&self) -> Option<String> {
        let State { timeline, point, .. } = &self.state;
        (clock::wall_ms().saturating_sub(point.time_ms) > STALE_AFTER_MS).then(|| {
            format!(
                "the timeline {timeline} ends at {}: check `cairn backup --follow`",
                rfc3339(point.time_ms)
            )
        })
    }

    fn poll(&mut self) -> Result<()> {
        self.pools.values_mut().try_for_each(RestoredPool::maintain)?;
        let target = match self.state.timeline.as_str() {
            "" => Some(self.repository.find(self.args.timeline.as_deref(), None)?),
            id => {
                let timeline = self.repository.timeline(id);
                timeline
                    .newest_point(self.state.point.time_ms + 1)?
                    .map(|point| timeline.target(point))
            }
        };
        let may_rebuild = self.pools.is_empty() || self.advanced_at.elapsed() >= FORK_DELAY;
        if let Some(target) =
            target.filter(|it| may_rebuild || it.point.continues(&self.state.point))
        {
            match self.advance(&target, true) {
                // Retention may have deleted the log since the standby's point.
                Err(Error { fault: Fault::Lost, .. }) if self.precedes_bases(&target.point) => {
                    self.advance(&target, false)?
                }
                advanced => advanced?,
            }
            self.advanced_at = clock::now();
        }
        self.check_present()?;
        self.verify_bases()
    }

    /// Notices objects that were deleted after the standby read them.
    fn check_present(&mut self) -> Result<()> {
        if self.listed_at.elapsed() < PRESENCE_INTERVAL {
            return Ok(());
        }
        self.listed_at = clock::now();
        let (timeline, point) = (self.repository.timeline(&self.state.timeline), &self.state.point);
        timeline.check_present(point).or_else(|error| {
            // Retention deletes what newer bases have replaced.
            let newest = timeline.newest_point(point.time_ms)?;
            let is_replaced = newest.is_some_and(|newest| newest.bases().ne(point.bases()));
            if is_replaced { Ok(()) } else { Err(error) }
        })
    }

    fn precedes_bases(&self, point: &Point) -> bool {
        !self.pools.is_empty() && point.bases().all(|base| self.state.point.end < base.offset)
    }

    /// Moves to a newer point. Shards whose log does not lead there are built from their bases.
    fn advance(&mut self, target: &Target, may_continue: bool) -> Result<()> {
        let (dir, generation) = (&self.args.dir, entropy::random_u64());
        let (old, new) = (&self.state.point, &target.point);
        let mut next = State {
            timeline: target.timeline.id.to_string(),
            point: new.clone(),
            ..State::default()
        };
        let mut rebuilt = BTreeSet::new();
        for (&id, shard) in &new.shards {
            let continues = may_continue
                && new.continues(old)
                && old.shards.get(&id).is_some_and(|old| shard.continues(old));
            let kept = self.state.generations.get(&id).filter(|_| continues);
            next.generations.insert(id, kept.copied().unwrap_or(generation));
            rebuilt.extend(kept.is_none().then_some(ShardId(id)));
        }
        standby::remove_unused_pools(dir, &self.state);
        let mut pools = download::pools(
            target,
            &rebuilt,
            (&dir.join(standby::FOLDER), generation),
            self.args.quiet,
        )?;
        download::referenced_artifacts(&target.timeline, pools.values_mut(), dir)?;
        self.verified.extend(rebuilt.iter().map(|shard| new.shards[&shard.0].base));
        let mut journal = Journal::begin(dir, &next)?;
        if rebuilt.len() < new.shards.len() {
            self.copy_log(target, &mut journal)?;
        }
        pools.values_mut().chain(self.pools.values_mut()).try_for_each(RestoredPool::checkpoint)?;
        journal.commit()?;
        self.pools.append(&mut pools);
        self.state = standby::replay(dir, &mut self.pools)?;
        // A takeover then has nothing to replay.
        self.pools.values_mut().try_for_each(RestoredPool::checkpoint)?;
        standby::remove_unused_pools(dir, &self.state);
        let used = download::referenced_artifacts(&target.timeline, self.pools.values_mut(), dir)?;
        remove_unused_artifacts(dir, &used);
        if !self.args.quiet {
            print_line(&rfc3339(target.time_ms));
        }
        Ok(())
    }

    /// Copies the stream since the standby's point, and downloads the artifacts that it adds.
    fn copy_log(&self, target: &Target, journal: &mut Journal) -> Result<()> {
        let (timeline, old) = (&target.timeline, &self.state.point);
        timeline.read_stream(&target.point, (old.end, old.time_ms), |bytes, records| {
            for (record, _) in records {
                let Record::Entry(entry) = record else { continue };
                for artifact in artifacts_in(entry) {
                    match download::artifact(timeline, &artifact, &self.args.dir) {
                        Err(_) if timeline.has_tombstone(&artifact)? => {}
                        downloaded => downloaded?,
                    }
                }
            }
            Ok(journal.append(bytes)?)
        })
    }

    /// Reads each new base in the background. The standby does not need it, but a restore would.
    fn verify_bases(&mut self) -> Result<()> {
        let bases: BTreeSet<_> = self.state.point.bases().collect();
        if let Some((base, verifier)) =
            self.verifier.take_if(|(_, verifier)| verifier.is_finished())
        {
            let outcome = verifier.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            // A base that has been replaced may also have been deleted.
            if bases.contains(&base) {
                outcome?;
                self.verified.insert(base);
            }
        }
        self.verified.retain(|base| bases.contains(base));
        if let (None, Some(&base)) = (&self.verifier, bases.difference(&self.verified).next()) {
            let timeline = self.repository.timeline(&self.state.timeline);
            self.verifier =
                Some((base, std::thread::spawn(move || timeline.verify_base(&base, true))));
        }
        Ok(())
    }
}

/// A failure only wastes space until the next call.
fn remove_unused_artifacts(dir: &Path, used: &BTreeSet<ArtifactId>) {
    for file in fs::read_dir(dir.join(file_store::DIR)).into_iter().flatten().flatten() {
        if ArtifactId::parse(&file.file_name().to_string_lossy())
            .is_none_or(|id| !used.contains(&id))
        {
            let _ = fs::remove_file(file.path());
        }
    }
}
