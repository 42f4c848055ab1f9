//! Deferred wakeups for clients with queued messages.
//!
//! A connection sends all its queued messages at once, so producers wake it only after enqueuing
//! everything. A pipeline of messages then costs each subscriber one wakeup and one system call.

use std::cell::RefCell;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::registry::Client;

/// One thread's list of clients with a deferred wakeup.
#[derive(Debug, Default)]
pub struct WakeList {
    clients: RefCell<Vec<Arc<Client>>>,
    /// The task that performs the wakeups, if any.
    task: RefCell<Option<Waker>>,
}

impl WakeList {
    /// Schedules a wakeup for a client.
    pub fn add(&self, client: &Arc<Client>) {
        let mut clients = self.clients.borrow_mut();
        clients.push(Arc::clone(client));
        if clients.len() == 1
            && let Some(task) = &*self.task.borrow()
        {
            task.wake_by_ref();
        }
    }

    /// Wakes all listed clients and clears the list.
    pub fn wake_all(&self) {
        self.clients.borrow_mut().drain(..).for_each(|client| client.wake());
    }

    /// Runs forever, waking clients after the thread's other ready tasks, which may publish too.
    pub async fn keep_waking(&self) -> Infallible {
        std::future::poll_fn(|cx| {
            *self.task.borrow_mut() = Some(cx.waker().clone());
            self.wake_all();
            Poll::Pending
        })
        .await
    }
}
