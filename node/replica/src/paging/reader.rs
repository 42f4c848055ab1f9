//! The threads that read pages from disk for asynchronous tasks.
//!
//! A thread takes all waiting requests and issues them together, so under load one wakeup serves many.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_host::threads;
use cairn_store::MissingPages;
use cairn_store::media::PageCache;
use cairn_store::persist::Mem;
use parking_lot::{Condvar, Mutex};
use rustix::process::{getpid, getpriority_process, setpriority_process};
use tokio::sync::oneshot;

use crate::group_commit::yield_to_ready_tasks;

const THREADS_MAX: usize = 8;
const NICENESS: i32 = 5;
/// A thread takes no further request once it has this many pages.
const BATCH_PAGES: usize = 64;
/// Larger reads go in several requests, so that small ones need not wait for them.
const REQUEST_PAGES_MAX: usize = 512;

struct Request {
    mem: Arc<Mem>,
    pages: MissingPages,
    done: oneshot::Sender<()>,
}

struct Queue {
    requests: VecDeque<Request>,
    threads: usize,
    idle: usize,
    /// A thread is about to take the waiting requests.
    is_claimed: bool,
}

static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { requests: VecDeque::new(), threads: 0, idle: 0, is_claimed: false });
static WAKEUP: Condvar = Condvar::new();
/// Held by the one thread that reports reused pages, so that the others keep reading.
static REPORTER: Mutex<()> = Mutex::new(());

/// Reads `pages` into memory. Works on any executor.
pub async fn fetch(mem: &Arc<Mem>, mut pages: MissingPages) {
    pages.sort_unstable();
    for some in pages.chunks(REQUEST_PAGES_MAX) {
        let (done, finished) = oneshot::channel();
        QUEUE.lock().requests.push_back(Request { mem: Arc::clone(mem), pages: some.into(), done });
        // Let this thread's other tasks add theirs.
        yield_to_ready_tasks().await;
        dispatch(&mut QUEUE.lock());
        // An error means that no thread could be started. The pages are then read by faults.
        let _ = finished.await;
    }
}

/// Has a thread take the waiting requests, unless all are busy.
fn dispatch(queue: &mut Queue) {
    if queue.requests.is_empty() || queue.is_claimed {
        return;
    }
    if queue.idle > 0 {
        queue.is_claimed = WAKEUP.notify_one();
    } else if queue.threads < THREADS_MAX {
        queue.is_claimed = threads::named("cairn-reader").spawn(serve).is_ok();
        queue.threads += usize::from(queue.is_claimed);
    }
    if queue.threads == 0 {
        queue.requests.clear();
    }
}

fn serve() {
    // When cores are short, requests for hot data go first. On Linux this affects only this thread.
    if let Ok(base) = getpriority_process(Some(getpid())) {
        let _ = setpriority_process(None, base + NICENESS);
    }
    let (mut batch, mut pools) = (Vec::new(), Vec::new());
    loop {
        let mut queue = QUEUE.lock();
        queue.is_claimed = false;
        while queue.requests.is_empty() {
            queue.idle += 1;
            WAKEUP.wait(&mut queue);
            (queue.idle, queue.is_claimed) = (queue.idle - 1, false);
        }
        let mut pages = 0;
        while let Some(request) = queue.requests.pop_front_if(|next| {
            pages += next.pages.len();
            batch.is_empty() || pages <= BATCH_PAGES
        }) {
            batch.push(request);
        }
        dispatch(&mut queue);
        drop(queue);
        for Request { mem, pages, .. } in &mut batch {
            mem.media().page_cache().inspect(|cache| cache.request(pages));
        }
        for Request { mem, pages, .. } in batch.iter().rev() {
            mem.media().page_cache().inspect(|cache| cache.wait(pages));
        }
        for Request { mem, done, .. } in batch.drain(..) {
            // The task may be gone.
            let _ = done.send(());
            pools.push(mem);
        }
        let turn = REPORTER.try_lock();
        for mem in pools.drain(..).filter(|_| turn.is_some()) {
            mem.media().page_cache().inspect(PageCache::report_reuse);
        }
    }
}
