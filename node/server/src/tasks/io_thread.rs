//! An I/O thread: a single-threaded runtime, and a pool of buffers that active connections borrow.
//!
//! A connection takes a [`Scratch`] from its thread when input arrives, and returns it after
//! replying. An idle connection thus costs only its socket and a few hundred bytes, and the few
//! buffers in use stay in the CPU cache.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_host::host;
use cairn_transport::quic::enable_inline_transport;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinSet, LocalSet};

use crate::Shared;
use crate::connection::Connection;
use crate::connection::thread::{Accepted, IncomingConnection, Thread};
use crate::net::stream::Stream;

/// Maximum interval between an idle thread's wakeups.
const WAKEUP_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to a running I/O thread.
#[derive(Debug)]
pub struct IoThread {
    sender: UnboundedSender<IncomingConnection>,
    handle: JoinHandle<()>,
    /// The thread's directory under `/proc`.
    directory: PathBuf,
}

impl IoThread {
    /// Starts I/O thread `number`.
    ///
    /// # Errors
    /// The thread or its runtime cannot be created.
    pub fn start(number: usize, shared: Arc<Shared>) -> std::io::Result<IoThread> {
        let (sender, receiver) = unbounded_channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (started_tx, started_rx) = channel();
        let work = move || {
            // Cannot fail, since the spawning thread is waiting to receive.
            let _ = started_tx.send(host::thread_proc_dir());
            if number == 0 {
                // Only thread 0 sends inline. The others are active only under load, and
                // may have no connections.
                enable_inline_transport();
            }
            LocalSet::new().block_on(&runtime, serve_all(receiver, Thread::new(number, shared)));
        };
        let handle = cairn_host::threads::named(format!("cairn-io-{number}")).spawn(work)?;
        let directory = started_rx.recv().map_err(std::io::Error::other)?;
        Ok(IoThread { sender, handle, directory })
    }

    /// Returns the thread's total CPU time.
    pub(crate) fn processor_time(&self) -> Duration {
        let (user, system) = host::cpu_seconds_of(&self.directory);
        Duration::from_secs_f64(user + system)
    }

    /// Hands a connection to the thread. Returns false if the thread has exited.
    pub fn assign(&self, arrival: IncomingConnection) -> bool {
        self.sender.send(arrival).is_ok()
    }

    /// Stops sending connections to the thread, which exits after its last one. Returns its join
    /// handle.
    pub fn finish(self) -> JoinHandle<()> {
        drop(self.sender);
        self.handle
    }
}

/// Keeps a short timer pending at all times. tokio makes a system call to wake the thread whenever
/// a new timer becomes the earliest. Without this timer, the timeout of every cluster write would
/// cause that call.
async fn keep_a_timer(thread: Rc<Thread>) {
    loop {
        tokio::time::sleep(WAKEUP_INTERVAL).await;
        thread.drop_idle_buffers();
    }
}

async fn serve_all(mut receiver: UnboundedReceiver<IncomingConnection>, thread: Rc<Thread>) {
    let mut connections = JoinSet::new();
    let waking = Rc::clone(&thread);
    tokio::task::spawn_local(async move { waking.wake_list.keep_waking().await });
    tokio::task::spawn_local(keep_a_timer(Rc::clone(&thread)));
    loop {
        tokio::select! {
            arrival = receiver.recv() => match arrival {
                Some(arrival) => adopt(&thread, arrival, &mut connections),
                None => break,
            },
            Some(_) = connections.join_next() => {}
        }
    }
    while connections.join_next().await.is_some() {}
}

fn adopt(thread: &Rc<Thread>, arrival: IncomingConnection, connections: &mut JoinSet<()>) {
    let (client, adopted) = match arrival {
        IncomingConnection::New(Accepted { stream, tls, client }) => {
            let begin = |stream| Connection::new(Rc::clone(thread), stream, Arc::clone(&client));
            let connection = Stream::attach((stream, tls)).map(begin);
            (client, connection)
        }
        IncomingConnection::Moved(moved) => {
            (Arc::clone(moved.client()), moved.attach(Rc::clone(thread)))
        }
    };
    match adopted {
        Ok(connection) => client.set_task(connections.spawn_local(connection.serve())),
        Err(error) => {
            thread.shared.clients.remove(client.id);
            tracing::warn!("cannot serve {}: {error}", client.address);
        }
    }
}
