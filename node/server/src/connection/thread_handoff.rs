//! Moves a connection to another I/O thread between requests.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use cairn_protocol::command::CommandId;
use cairn_protocol::resp::RequestDecoder;

use super::Connection;
use super::routes::Routes;
use super::socket::Socket;
use super::thread::{IncomingConnection, Thread};
use super::watch::LeaderWatch;
use crate::clients::registry::Client;
use crate::commands::session::Session;
use crate::net::stream::{DetachedStream, Stream};

/// A connection's thread-independent state.
#[derive(Debug)]
pub struct DetachedConnection {
    stream: io::Result<DetachedStream>,
    /// A partially received request.
    partial: Vec<u8>,
    client: Arc<Client>,
    session: Session,
    decoder: RequestDecoder,
    last_command: CommandId,
    routes: Routes,
    watch: LeaderWatch,
}

impl DetachedConnection {
    /// Returns the connection's client.
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Resumes the connection on `thread`.
    pub(crate) fn attach(self, thread: Rc<Thread>) -> io::Result<Connection> {
        let stream = Stream::attach(self.stream?)?;
        let mut connection = Connection::new(thread, stream, self.client);
        connection.socket.partial = self.partial;
        connection.caller.session = self.session;
        connection.decoder = self.decoder;
        connection.caller.last_command = self.last_command;
        connection.routes = self.routes;
        connection.watch = self.watch;
        connection.apply_session_limits();
        Ok(connection)
    }
}

impl Connection {
    /// Whether the set of I/O threads has changed, and the connection can move.
    #[inline]
    pub(super) fn needs_rebalancing(&mut self) -> bool {
        self.placed_version != self.caller.thread.shared.io_threads.version()
            && !self.watch.has_unwatch_task()
            && self.socket.is_quiescent()
    }

    /// Returns `None` if the connection moved to another thread.
    #[cold]
    pub(super) fn rebalance(mut self) -> Option<Connection> {
        self.placed_version = self.caller.thread.shared.io_threads.version();
        let (thread, number) =
            (Rc::clone(&self.caller.thread), self.caller.thread.next_target_thread());
        if number == thread.number {
            return Some(self);
        }
        let mut stays = Some(self);
        let leave =
            || stays.take().map(|leaving| IncomingConnection::Moved(Box::new(leaving.detach())));
        thread.shared.io_threads.assign(number, leave);
        stays
    }

    fn detach(self) -> DetachedConnection {
        // Wakeups are lost from here on; the connection rechecks its state when it resumes.
        self.caller.client.clear_task();
        let Socket { stream, partial, .. } = self.socket;
        DetachedConnection {
            stream: stream.detach(),
            partial,
            client: self.caller.client,
            session: self.caller.session,
            decoder: self.decoder,
            last_command: self.caller.last_command,
            routes: self.routes,
            watch: self.watch,
        }
    }
}
