//! Lets the simulation's tasks, which must be `Send`, await code that the server runs in local
//! tasks. A run never leaves its thread.

use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::LocalBoxFuture;

/// An encoded reply, or `None` if the outcome is unknown.
type Reply = Option<Vec<u8>>;
type Slots = Vec<Option<LocalBoxFuture<'static, Reply>>>;

thread_local! {
    // A failed run leaks its futures, since their destructors may need locks that it still holds.
    static SLOTS: RefCell<ManuallyDrop<Slots>> = const { RefCell::new(ManuallyDrop::new(Vec::new())) };
}

/// A handle to a future in thread-local storage.
pub(super) struct LocalFuture(usize);

impl LocalFuture {
    pub(super) fn new(future: LocalBoxFuture<'static, Reply>) -> LocalFuture {
        SLOTS.with_borrow_mut(|slots| {
            slots.push(Some(future));
            LocalFuture(slots.len() - 1)
        })
    }
}

fn take(slot: usize) -> Option<LocalBoxFuture<'static, Reply>> {
    SLOTS.with_borrow_mut(|slots| slots[slot].take())
}

impl Future for LocalFuture {
    type Output = Reply;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply> {
        let slot = self.0;
        let mut future = take(slot).expect("it is polled on its own thread");
        let polled = future.as_mut().poll(cx);
        SLOTS.with_borrow_mut(|slots| slots[slot] = Some(future));
        polled
    }
}

impl Drop for LocalFuture {
    fn drop(&mut self) {
        drop(take(self.0));
    }
}
