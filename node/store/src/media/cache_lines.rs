//! Writing cache lines back: which instruction this processor has for it, and which lines a range
//! touches.
//!
//! On persistent memory a store is durable once its line has left the caches: `clwb` writes a line
//! back and keeps it cached, `clflushopt` evicts it, `clflush` evicts it and waits for the one
//! before. The first two are ordered by `sfence` alone, and only within the *same thread*, so the
//! thread that writes lines back must fence them.

/// Cache line size, in bytes.
pub(crate) const LINE: u64 = 64;

/// The instruction that writes a cache line back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteBack {
    /// Writes the line back and keeps it cached.
    Clwb,
    /// Writes the line back and evicts it.
    ClflushOpt,
    /// Like `ClflushOpt`, but serialized with other flushes.
    Clflush,
}

impl WriteBack {
    /// Returns this CPU's best instruction, or `None` if it has no known one, in which case
    /// `MAP_SYNC` is useless.
    pub(crate) fn of_this_cpu() -> Option<WriteBack> {
        #[cfg(target_arch = "x86_64")]
        {
            use std::arch::x86_64::{__cpuid, __cpuid_count};
            let leaf7_ebx = if __cpuid(0).eax >= 7 { __cpuid_count(7, 0).ebx } else { 0 };
            let leaf1 = __cpuid(1);
            WriteBack::choose(leaf1.ebx, leaf1.edx, leaf7_ebx)
        }
        #[cfg(not(target_arch = "x86_64"))]
        None
    }

    /// Selects the instruction from CPUID. Leaf 1 has the line size in EBX 15..8, in 8-byte units,
    /// and `clflush` in EDX 19. Leaf 7 has `clflushopt` in EBX 23 and `clwb` in EBX 24.
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code))]
    fn choose(leaf1_ebx: u32, leaf1_edx: u32, leaf7_ebx: u32) -> Option<WriteBack> {
        let has = |bits: u32, bit: u32| bits >> bit & 1 == 1;
        if !has(leaf1_edx, 19) || u64::from(leaf1_ebx >> 8 & 0xff) * 8 != LINE {
            return None;
        }
        Some(match (has(leaf7_ebx, 24), has(leaf7_ebx, 23)) {
            (true, _) => WriteBack::Clwb,
            (false, true) => WriteBack::ClflushOpt,
            (false, false) => WriteBack::Clflush,
        })
    }

    /// Returns the instruction's name, for INFO.
    pub(crate) fn name(self) -> &'static str {
        match self {
            WriteBack::Clwb => "clwb",
            WriteBack::ClflushOpt => "clflushopt",
            WriteBack::Clflush => "clflush",
        }
    }

    /// Writes back the cache lines that cover `len` bytes at `at`. They are durable after a
    /// [`fence`] on this thread.
    ///
    /// # Safety
    /// The bytes must be mapped. Their contents are neither read nor changed, so concurrent access
    /// is safe.
    pub(crate) unsafe fn write_back(self, at: *const u8, len: usize) {
        asked(PersistOp::Flush);
        let start = at.addr() as u64;
        for line in lines(start, len as u64) {
            asked(PersistOp::Line);
            let line = at.with_addr(line as usize);
            // SAFETY: the line holds at least one byte of the caller's mapped range, so it lies in
            // a mapped page; the instruction changes no byte.
            unsafe { self.write_back_line(line) };
        }
    }

    /// # Safety
    /// `line` must lie in a mapped page.
    #[cfg(target_arch = "x86_64")]
    unsafe fn write_back_line(self, line: *const u8) {
        use std::arch::asm;
        // SAFETY: the caller guarantees that the address is mapped, and `choose` that the CPU has
        // the instruction. Omitting `nomem` stops the compiler from moving earlier stores past it.
        unsafe {
            match self {
                WriteBack::Clwb => {
                    asm!("clwb [{}]", in(reg) line, options(nostack, preserves_flags))
                }
                WriteBack::ClflushOpt => {
                    asm!("clflushopt [{}]", in(reg) line, options(nostack, preserves_flags));
                }
                WriteBack::Clflush => {
                    asm!("clflush [{}]", in(reg) line, options(nostack, preserves_flags));
                }
            }
        }
    }

    #[cfg(not(target_arch = "x86_64"))]
    unsafe fn write_back_line(self, _line: *const u8) {
        unreachable!("`of_this_cpu` yields none here");
    }
}

/// Waits until this thread's write-backs are durable.
pub(crate) fn fence() {
    asked(PersistOp::Fence);
    // SAFETY: `sfence` has no operands and is available on every x86-64 CPU. Omitting `nomem` stops
    // the compiler from moving stores across it.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        std::arch::asm!("sfence", options(nostack, preserves_flags));
    }
}

/// Iterates over the addresses of the cache lines that cover `len` bytes at `at`.
pub(crate) fn lines(at: u64, len: u64) -> impl Iterator<Item = u64> {
    let first = at / LINE * LINE;
    let end = if len == 0 { first } else { at + len };
    (first..end).step_by(LINE as usize)
}

/// A persistence operation, for counting.
pub(crate) enum PersistOp {
    /// Write-back of a range.
    Flush,
    /// Write-back of one line.
    Line,
    /// An `sfence`.
    Fence,
    /// A sync or a synchronous write.
    Sync,
}

/// Counts an operation in test builds; otherwise a no-op.
#[cfg(not(test))]
#[inline(always)]
pub(crate) fn asked(_what: PersistOp) {}
#[cfg(test)]
pub(crate) use counted::asked;

/// Per-thread counters of persistence operations.
#[cfg(test)]
pub(crate) mod counted {
    use super::PersistOp;
    use std::cell::Cell;

    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub(crate) struct Counts {
        pub(crate) flushes: u64,
        pub(crate) lines: u64,
        pub(crate) fences: u64,
        pub(crate) syncs: u64,
    }

    thread_local! {
        static COUNTS: Cell<Counts> = const {
            Cell::new(Counts { flushes: 0, lines: 0, fences: 0, syncs: 0 })
        };
    }

    pub(crate) fn asked(what: PersistOp) {
        let mut counts = COUNTS.get();
        match what {
            PersistOp::Flush => counts.flushes += 1,
            PersistOp::Line => counts.lines += 1,
            PersistOp::Fence => counts.fences += 1,
            PersistOp::Sync => counts.syncs += 1,
        }
        COUNTS.set(counts);
    }

    /// Counts the operations that `work` performs.
    pub(crate) fn of(work: impl FnOnce()) -> Counts {
        COUNTS.set(Counts::default());
        work();
        COUNTS.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_instruction_is_chosen_by_cpuid() {
        const LINE_64: u32 = 8 << 8;
        const CLFLUSH: u32 = 1 << 19;
        const OPT: u32 = 1 << 23;
        const CLWB: u32 = 1 << 24;
        let table = [
            (LINE_64, CLFLUSH, OPT | CLWB, Some(WriteBack::Clwb)),
            (LINE_64, CLFLUSH, CLWB, Some(WriteBack::Clwb)),
            (LINE_64, CLFLUSH, OPT, Some(WriteBack::ClflushOpt)),
            (LINE_64, CLFLUSH, 0, Some(WriteBack::Clflush)),
            (LINE_64, CLFLUSH, !(OPT | CLWB), Some(WriteBack::Clflush)),
            (LINE_64, !CLFLUSH, OPT | CLWB, None),
            (16 << 8, CLFLUSH, OPT | CLWB, None),
            (0, 0, 0, None),
        ];
        for (ebx, edx, leaf7, wanted) in table {
            assert_eq!(WriteBack::choose(ebx, edx, leaf7), wanted, "{ebx:#x} {edx:#x} {leaf7:#x}");
        }
    }

    #[test]
    fn a_range_has_every_line_it_touches_and_no_other() {
        let table: [(u64, u64, &[u64]); 8] = [
            (0, 0, &[]),
            (100, 0, &[]),
            (0, 1, &[0]),
            (63, 1, &[0]),
            (63, 2, &[0, 64]),
            (64, 64, &[64]),
            (65, 64, &[64, 128]),
            (4090, 140, &[4032, 4096, 4160, 4224]),
        ];
        for (at, len, wanted) in table {
            assert_eq!(lines(at, len).collect::<Vec<_>>(), wanted, "{len} bytes at {at}");
        }
    }

    /// Tests every write-back instruction that this CPU supports.
    #[test]
    #[cfg_attr(any(miri, not(target_arch = "x86_64")), ignore = "inline assembly of x86-64")]
    fn writing_back_changes_nothing() {
        let best = WriteBack::of_this_cpu().expect("every x86-64 has one");
        let all = [WriteBack::Clwb, WriteBack::ClflushOpt, WriteBack::Clflush];
        let from = all.iter().position(|&w| w == best).expect("one of them");
        let bytes: Vec<u8> = (0..1000).map(|i| i as u8).collect();
        for how in &all[from..] {
            // SAFETY: the range lies in `bytes`.
            unsafe { how.write_back(bytes.as_ptr().wrapping_add(3), 990) };
            fence();
            assert!(bytes.iter().enumerate().all(|(i, &b)| b == i as u8), "{}", how.name());
        }
    }
}
