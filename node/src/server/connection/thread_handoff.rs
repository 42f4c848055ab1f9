//! Moves a connection to another I/O thread between requests.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use cairn_protocol::command::CommandId;
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::RequestDecoder;
use cairn_protocol::slot_map::Unit;

use super::Connection;
use super::socket::Socket;
use crate::routing::{RoutingTable, ShardRoute};
use crate::server::clients::registry::Client;
use crate::server::commands::session::Session;
use crate::server::connection::thread::{IncomingConnection, Thread};
use crate::server::net::stream::{DetachedStream, Stream};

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
    told_to_watch: bool,
    table: Option<(u64, Arc<RoutingTable>)>,
    current: Option<ShardRoute>,
    taken_ways: BTreeMap<Unit, ShardId>,
    watched: Option<ShardRoute>,
    watched_version: u64,
}

impl DetachedConnection {
    /// Returns the connection's client.
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Resumes the connection on `thread`.
    pub(in crate::server) fn attach(self, thread: Rc<Thread>) -> io::Result<Connection> {
        let stream = Stream::attach(self.stream?)?;
        let mut connection = Connection::new(thread, stream, self.client);
        connection.socket.partial = self.partial;
        connection.session = self.session;
        connection.decoder = self.decoder;
        connection.last_command = self.last_command;
        connection.told_to_watch = Cell::new(self.told_to_watch);
        connection.table = self.table;
        connection.current = self.current;
        connection.taken_ways = self.taken_ways;
        connection.watched = self.watched;
        connection.watched_version = self.watched_version;
        connection.apply_session_limits();
        Ok(connection)
    }
}

impl Connection {
    /// Rebalances the connection if the set of I/O threads has changed. Returns `None` if it moved
    /// to another thread.
    pub(super) fn rebalance(mut self) -> Option<Connection> {
        let version = self.thread.shared.io_threads.version();
        if self.placed_version == version
            || self.forgetting.is_some()
            || !self.socket.is_quiescent()
        {
            return Some(self);
        }
        self.placed_version = version;
        let (thread, number) = (Rc::clone(&self.thread), self.thread.next_target_thread());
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
        self.client.clear_task();
        let Socket { stream, partial, .. } = self.socket;
        DetachedConnection {
            stream: stream.detach(),
            partial,
            client: self.client,
            session: self.session,
            decoder: self.decoder,
            last_command: self.last_command,
            told_to_watch: self.told_to_watch.get(),
            table: self.table,
            current: self.current,
            taken_ways: self.taken_ways,
            watched: self.watched,
            watched_version: self.watched_version,
        }
    }
}
