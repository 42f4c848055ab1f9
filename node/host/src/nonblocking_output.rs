//! Non-blocking stdout and stderr. The terminal may be closed, the pipe's reader gone or stalled,
//! or the disk full. Callers therefore append to a bounded buffer that a dedicated thread drains;
//! overflow is dropped and counted.

use std::io::{self, ErrorKind, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::backoff::Backoff;

const MAX_BUFFERED_BYTES: usize = 1 << 20;
/// How long to wait for the reader at process exit.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// A buffered output stream that never blocks its callers.
#[derive(Clone, Debug)]
pub struct Output(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    waiting: Mutex<OutputBuffer>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct OutputBuffer {
    text: Vec<u8>,
    /// Lines dropped and not yet reported.
    lost: u64,
    /// A write is in progress.
    writing: bool,
}

impl Output {
    /// Returns the handle for standard error. Its writer thread runs until the process exits.
    pub fn stderr() -> &'static Output {
        static STDERR: OnceLock<Output> = OnceLock::new();
        STDERR.get_or_init(|| Output::to("cairn-stderr", io::stderr()))
    }

    /// Returns the handle for standard output. Its writer thread runs until the process exits.
    pub fn stdout() -> &'static Output {
        static STDOUT: OnceLock<Output> = OnceLock::new();
        STDOUT.get_or_init(|| Output::to("cairn-stdout", io::stdout()))
    }

    /// Spawns a thread called `name` that writes to `writer`. If that fails, output is dropped.
    fn to(name: &str, writer: impl Write + Send + 'static) -> Output {
        let shared = Arc::<Shared>::default();
        let own = Arc::clone(&shared);
        // There is nowhere to report a failure to spawn.
        let _ = crate::threads::named(name).spawn(move || own.write(writer));
        Output(shared)
    }

    /// Queues `text`, which must be whole lines, without blocking.
    pub fn enqueue(&self, text: &[u8]) {
        let mut waiting = self.0.waiting.lock();
        if waiting.text.len() + text.len() > MAX_BUFFERED_BYTES {
            waiting.lost += lines(text);
            return;
        }
        waiting.text.extend_from_slice(text);
        self.0.changed.notify_all();
    }

    /// Waits briefly for the buffer to drain. Called before the process exits.
    pub fn finish(&self) {
        let mut waiting = self.0.waiting.lock();
        self.0.changed.wait_while_for(
            &mut waiting,
            |waiting| waiting.writing || !waiting.text.is_empty(),
            EXIT_FLUSH_TIMEOUT,
        );
    }
}

impl Write for &Output {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.enqueue(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn write(&self, mut writer: impl Write) {
        let mut text = Vec::new();
        let mut waiting = self.waiting.lock();
        loop {
            while waiting.text.is_empty() {
                self.changed.wait(&mut waiting);
            }
            std::mem::swap(&mut waiting.text, &mut text);
            let mut lost = std::mem::take(&mut waiting.lost);
            waiting.writing = true;
            drop(waiting);
            if lost > 0 {
                let note =
                    format!("({lost} lines were lost here: the output was not being read)\n");
                if write_some(&mut writer, note.as_bytes()) == note.len() {
                    lost = 0;
                }
            }
            let written = write_some(&mut writer, &text);
            lost += lines(&text[written..]);
            text.clear();
            waiting = self.waiting.lock();
            waiting.writing = false;
            waiting.lost += lost;
            self.changed.notify_all();
        }
    }
}

fn lines(text: &[u8]) -> u64 {
    text.iter().filter(|&&byte| byte == b'\n').count() as u64
}

/// Writes as much of `text` as possible, blocking if needed. Returns the number of bytes written.
fn write_some(writer: &mut impl Write, text: &[u8]) -> usize {
    let mut written = 0;
    let mut backoff = Backoff::fast();
    while written < text.len() {
        match writer.write(&text[written..]) {
            Ok(0) => break,
            Ok(taken) => {
                written += taken;
                backoff.reset();
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => backoff.wait_blocking(),
            Err(_) => break,
        }
    }
    // Standard output is line-buffered.
    let _ = writer.flush();
    written
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    /// A writer that fails while `failing` is set.
    struct Sink {
        taken: Arc<Mutex<Vec<u8>>>,
        failing: Arc<Mutex<Option<ErrorKind>>>,
    }

    impl Write for Sink {
        fn write(&mut self, text: &[u8]) -> io::Result<usize> {
            if let Some(kind) = *self.failing.lock() {
                return Err(kind.into());
            }
            // Short writes, like those to a nearly full pipe.
            let some = text.len().min(7);
            self.taken.lock().extend_from_slice(&text[..some]);
            Ok(some)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn what_cannot_be_written_is_dropped_and_counted() {
        for kind in [ErrorKind::BrokenPipe, ErrorKind::StorageFull] {
            let (taken, failing) = (Arc::<Mutex<Vec<u8>>>::default(), Arc::new(Mutex::new(None)));
            let sink = Sink { taken: Arc::clone(&taken), failing: Arc::clone(&failing) };
            let output = Output::to("test", sink);
            output.enqueue(b"the first line\n");
            output.finish();
            *failing.lock() = Some(kind);
            output.enqueue(b"a second\nand a third\n");
            output.finish();
            *failing.lock() = None;
            output.enqueue(b"the last line\n");
            output.finish();
            let taken = String::from_utf8(taken.lock().clone()).expect("text");
            let note = "(2 lines were lost here: the output was not being read)";
            assert_eq!(taken, format!("the first line\n{note}\nthe last line\n"));
        }
    }

    // Promise: reference/failure-modes.md#slow-disks-commands-and-networks
    #[test]
    fn a_stalled_reader_does_not_block_writers() {
        let (reader, writer) = UnixStream::pair().expect("a pair");
        let output = Output::to("test", writer);
        let line = [b"x".repeat(99), b"\n".to_vec()].concat();
        let start = std::time::Instant::now();
        // Overfill the socket buffer so that the writer thread blocks.
        output.enqueue(&[b'x'; MAX_BUFFERED_BYTES]);
        while !output.0.waiting.lock().writing {
            std::thread::yield_now();
        }
        (0..50_000).for_each(|_| output.enqueue(&line));
        output.finish();
        assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
        let waiting = output.0.waiting.lock();
        assert!(
            waiting.text.len() <= MAX_BUFFERED_BYTES && waiting.lost > 10_000,
            "{}",
            waiting.lost
        );
        drop((waiting, reader));
    }

    #[test]
    fn a_non_blocking_pipe_is_retried() {
        let (taken, failing) =
            (Arc::<Mutex<Vec<u8>>>::default(), Arc::new(Mutex::new(Some(ErrorKind::WouldBlock))));
        let sink = Sink { taken: Arc::clone(&taken), failing: Arc::clone(&failing) };
        let output = Output::to("test", sink);
        output.enqueue(b"patience\n");
        std::thread::sleep(Duration::from_millis(20));
        *failing.lock() = None;
        output.finish();
        assert_eq!(*taken.lock(), b"patience\n");
    }
}
