//! `cairn restore --db` and `--tenant`: copies one database from a backup into a running cluster.
//!
//! The shards that held it are restored to temporary pools, and its contents are written with
//! ordinary commands. By default they go to a new branch, which shares all unchanged keys with the
//! live database.

mod compare;
mod copy;
mod headroom;
mod indexes;
mod large_values;
mod old_state;
mod report;
mod scripts;
mod target;
mod transactions;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_cluster::restore::pool::RestoredPool;
use cairn_protocol::artifact::Artifact;
use cairn_protocol::ids::ShardId;

use self::copy::{Copier, Counts};
use self::headroom::Headroom;
use self::old_state::OldState;
use self::target::{Destination, Target};
use crate::args::ConnectArgs;
use crate::backup::Sink;
use crate::connection::Client;
use crate::{eprint_line, print_line, progress_bar};

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Sealing a large artifact waits until a majority has fetched it.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

/// Set when writing begins, and cleared to stop it.
static MAY_WRITE: AtomicBool = AtomicBool::new(false);

/// Makes the restore fail and clean up. Returns false if it has not begun to write.
pub(super) fn interrupt() -> bool {
    MAY_WRITE.swap(false, Ordering::SeqCst)
}

fn check_interrupt() -> Result<(), String> {
    if MAY_WRITE.load(Ordering::SeqCst) { Ok(()) } else { Err("interrupted".to_owned()) }
}

/// A backup at one restore point.
pub(super) trait Source {
    /// Returns the point's Unix time.
    fn time_ms(&self) -> u64;

    /// Downloads these shards as of the point, omitting any that had not started yet. This is slow.
    fn pools(&mut self, shards: &BTreeSet<ShardId>) -> Result<Vec<RestoredPool>, String>;

    /// Downloads an artifact.
    fn read_artifact(&self, artifact: &Artifact, put: &mut Sink<'_>) -> Result<(), String>;
}

/// The options of a restore.
pub(super) struct Request<'a> {
    pub node: &'a ConnectArgs,
    /// The database in the backup, such as `ada`, `0`, `ada/run1` or `@acme`.
    pub name: &'a str,
    /// The argument of `--as`.
    pub target: Option<&'a str>,
    pub keeps_existing: bool,
    pub grace_ms: u64,
    pub quiet: bool,
}

/// Restores a database, and prints the names of the databases that now hold it.
pub(super) fn restore_database(
    source: &mut dyn Source,
    request: &Request<'_>,
) -> Result<(), String> {
    let point_ms = source.time_ms();
    // This connection is closed before the download, which can outlast an idle timeout.
    let target =
        Target::choose(&mut Client::connect(request.node, REPLY_TIMEOUT)?, request, point_ms)?;
    let old = OldState::load(source, request)?;
    let mut client = Client::connect(request.node, COPY_TIMEOUT)?;
    let mut destinations = target.destinations(&mut client, &old)?;
    MAY_WRITE.store(true, Ordering::SeqCst);
    let counts = match write(&mut client, source, &old, &mut destinations, request) {
        Ok(counts) => counts,
        Err(why) => return Err(clean_up(request.node, &destinations, why)),
    };
    destinations.iter().for_each(|to| print_line(&to.target.name));
    if !request.quiet {
        eprint_line(&report::summary(request.name, point_ms, &old, &counts));
        destinations.iter().filter_map(report::next_steps).for_each(|text| eprint_line(&text));
    }
    report::warnings(&counts).for_each(|text| eprint_line(&text));
    Ok(())
}

fn write(
    client: &mut Client,
    source: &dyn Source,
    old: &OldState,
    destinations: &mut [Destination],
    request: &Request<'_>,
) -> Result<Counts, String> {
    // A cache that is refilled in place only gets back the space that it had.
    let is_in_place = request.target == Some(request.name) && !request.keeps_existing;
    let headroom = if is_in_place { Headroom::UNLIMITED } else { Headroom::of(client)? };
    let (bar, _) = progress_bar(request.quiet, "keys");
    bar.set_length(old.members.iter().map(|db| old.sum(|view| view.len(*db))).sum());
    let mut copier = Copier { client, source, old, bar: &bar, headroom, counts: Counts::default() };
    let written = destinations.iter_mut().try_for_each(|to| {
        to.open(copier.client)?;
        copier.copy_database(to)
    });
    bar.finish_and_clear();
    written.map(|()| copier.counts)
}

/// Removes the branches of a failed restore, and adds to its message what remains.
fn clean_up(node: &ConnectArgs, destinations: &[Destination], why: String) -> String {
    let mut lines = vec![why];
    for to in destinations {
        let (Some(selected), name) = (&to.selected, &to.target.name) else { continue };
        // The failed connection may have unread replies.
        let forget = || {
            let mut client = Client::connect(node, REPLY_TIMEOUT)?;
            client.call(&[b"CAIRN.IN", selected.as_bytes(), b"CAIRN.DB", b"FORGET"])
        };
        lines.push(match to.target.is_new_branch().then(forget) {
            Some(Ok(_)) => format!("The incomplete branch {name} was removed."),
            Some(Err(_)) => format!("An incomplete branch remains: run `cairn db forget {name}`."),
            None if to.target.keeps_existing => {
                format!("Database {name} keeps the part that was written.")
            }
            None => format!(
                "Database {name} keeps the part that was written. Before you retry, empty it with \
                 `CAIRN.IN {name} FLUSHDB` or choose another name with --as."
            ),
        });
    }
    lines.join("\n")
}
