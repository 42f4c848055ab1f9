//! Test hooks between two memory stores, to capture the state that a kill at that point would
//! leave.
//!
//! Only in builds with debug assertions.

use std::cell::RefCell;

type Hook = Box<dyn FnOnce()>;

thread_local! {
    static NEXT: RefCell<Option<(u64, Hook)>> = const { RefCell::new(None) };
}

/// Lets this thread perform `stores` more memory stores, then calls `callback` just before the next
/// one.
pub fn set_hook(stores: u64, callback: impl FnOnce() + 'static) {
    NEXT.set(Some((stores, Box::new(callback))));
}

/// Cancels the hook. Returns whether it was still pending.
pub fn cancel_hook() -> bool {
    NEXT.take().is_some()
}

/// Called before each store.
pub(crate) fn before_store() {
    let callback = NEXT.with_borrow_mut(|next| match next {
        Some((0, _)) => next.take().map(|(_, callback)| callback),
        Some((stores, _)) => {
            *stores -= 1;
            None
        }
        None => None,
    });
    if let Some(callback) = callback {
        callback();
    }
}
