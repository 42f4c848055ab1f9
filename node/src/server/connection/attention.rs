//! What others have to do with a client's commands: whoever keeps what it reads is told of changes, who
//! monitors is shown them, and CLIENT PAUSE has them wait. Most of the time nobody has.

use std::sync::Arc;

use cairn_engine::script::says_no_writes;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::op::operations;
use cairn_protocol::resp::Argv;

use super::{Connection, Gone};
use crate::ops::clock;
use crate::routing::staging;
use crate::server::messages::tracking::{Mode, Tracker};
use crate::shard::batch::NoteRead;

impl Connection {
    /// Whether anything of this is to be done for the commands that follow.
    pub(super) fn is_attended(&self) -> bool {
        let shared = &self.thread.shared;
        self.session.tracked.is_some() || shared.monitors.has_some() || shared.pause.is_on()
    }

    /// Who keeps what the next command reads: this client, or nobody.
    fn keeper(&self) -> Option<&Arc<Tracker>> {
        let tracker = &self.session.tracked.as_ref()?.tracker;
        let said = self.session.has_said_caching();
        let keeps = match tracker.wishes.mode {
            Mode::All => true,
            Mode::OptIn => said,
            Mode::OptOut => !said,
            Mode::Broadcast(_) => false,
        };
        keeps.then_some(tracker)
    }

    /// Takes note of the keys that a command is about to read, if the client keeps them. It must come
    /// before the command is sent to whoever leads: a change behind it is told then.
    pub(super) fn remember_keys(&self, spec: &'static Spec, argv: Argv<'_>) {
        let Some(tracker) = self.keeper() else { return };
        let reads = match spec.answered_by {
            AnsweredBy::Read => true,
            // Another node may execute it, or it is staged first, and nobody says what it reads: most likely these.
            AnsweredBy::Script => {
                !self.replica().is_some_and(|replica| replica.is_alone())
                    || staging::is_too_long(argv)
            }
            _ => matches!(
                spec.id,
                CommandId::Map | CommandId::ArtifactRead | CommandId::ArtifactStat
            ),
        };
        if reads {
            let (shared, settings) = (&self.thread.shared, self.thread.settings());
            shared.tracking.remember(shared, &settings, tracker, (spec, argv));
        }
    }

    /// What takes note of the keys that the next scripts are about to read, if the client keeps them.
    pub(super) fn note_read(&self) -> Option<NoteRead> {
        let (shared, tracker) = (Arc::clone(&self.thread.shared), Arc::clone(self.keeper()?));
        Some(NoteRead(Arc::new(move |spec, argv| {
            shared.tracking.remember(&shared, &shared.config.get(), &tracker, (spec, argv));
        })))
    }

    /// Has a client that keeps what it reads told of all changes that were answered before it sent what is to
    /// be answered now: it may have heard of them otherwise.
    pub(super) async fn hear_of_changes(&self) -> Result<(), Gone> {
        if let Some(tracked) = &self.session.tracked {
            let shared = &self.thread.shared;
            self.socket.attend(shared.tracking.settle(shared, &tracked.tracker)).await?;
            self.socket.send_messages().await?;
        }
        Ok(())
    }

    /// Shows a command to those who monitor.
    pub(super) fn show(&self, spec: &'static Spec, argv: Argv<'_>) {
        self.show_in(self.session.db, spec, argv);
    }

    fn show_in(&self, db: u64, spec: &'static Spec, argv: Argv<'_>) {
        let monitors = &self.thread.shared.monitors;
        if monitors.has_some() {
            let limits = self.thread.settings().output_limits;
            monitors.show(&limits, (clock::wall_us(), db, self.client.address), (spec, argv));
        }
    }

    /// The same for all commands of a transaction that is about to be executed.
    pub(super) fn attend_queue(&self) {
        let queue = self.session.queue.as_deref().filter(|queue| !queue.has_failed());
        let Some(queue) = queue.filter(|_| self.is_attended()) else { return };
        let (mut ops, mut requests) = (operations(queue.ops()).flatten(), queue.server_commands());
        for &spec in queue.commands() {
            if spec.answered_by == AnsweredBy::Server {
                requests.next().into_iter().for_each(|argv| self.show(spec, argv));
            } else if let Some(op) = ops.next() {
                // A script that is executed for somebody stands within another operation.
                let within = op.argv().get(2).filter(|_| op.command == CommandId::InternalAs);
                let op =
                    within.and_then(|script| operations(script).flatten().next()).unwrap_or(op);
                self.remember_keys(spec, op.argv());
                self.show_in(op.db, spec, op.argv());
            }
        }
    }

    /// Whether what a command does may have to be known to replicas.
    fn may_replicate(&self, spec: &Spec, argv: Argv<'_>) -> bool {
        match spec.id {
            CommandId::Exec => {
                self.session.queue.as_ref().is_some_and(|queue| queue.may_replicate())
            }
            CommandId::Eval => !says_no_writes(&argv[1]),
            _ => spec.may_replicate(),
        }
    }

    /// Whether CLIENT PAUSE has a command wait.
    pub(super) fn is_paused(&self, spec: &Spec, argv: Argv<'_>) -> bool {
        let pause = &self.thread.shared.pause;
        pause.is_on() && pause.concerns(self.may_replicate(spec, argv))
    }

    /// Waits until a command need not wait any more.
    pub(super) async fn wait_for_pause(&self, spec: &Spec, argv: Argv<'_>) -> Result<(), Gone> {
        let writes = self.may_replicate(spec, argv);
        self.client.set_paused(true);
        let waited = self.socket.attend(self.thread.shared.pause.wait(writes)).await;
        self.client.set_paused(false);
        // A client that has hung up meanwhile may have sent the same write to another node.
        if writes && self.socket.has_gone() { Err(Gone) } else { waited }
    }
}
