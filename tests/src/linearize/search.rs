//! The backtracking search for a linearization.

use std::collections::{HashMap, HashSet};

use super::Settled;
use crate::history::State;
use crate::rng::Rng;

/// Whether operations that all took effect have a linearization.
pub(super) fn order_exists(operations: &[Settled]) -> bool {
    Search::new(operations).run()
}

/// The calls and replies not yet linearized, sorted by time: a linked list with O(1) removal and
/// restoration.
struct Timeline {
    /// The operation of each event.
    operation: Vec<usize>,
    is_call: Vec<bool>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The indexes of each operation's call event and reply event.
    call_of: Vec<usize>,
    answer_of: Vec<usize>,
}

/// The list's sentinel node.
const HEAD: usize = 0;

impl Timeline {
    fn new(operations: &[Settled]) -> Timeline {
        let calls = operations.iter().enumerate().map(|(at, op)| (op.invoked, 0u8, at));
        let answers = operations.iter().enumerate().map(|(at, op)| (op.returned, 1u8, at));
        let mut events: Vec<(u64, u8, usize)> = calls.chain(answers).collect();
        // Calls sort first, so that operations that touch in time are concurrent.
        events.sort_unstable();
        let count = events.len() + 1;
        let mut timeline = Timeline {
            operation: vec![usize::MAX; count],
            is_call: vec![false; count],
            next: (1..=count).map(|at| at % count).collect(),
            previous: (0..count).map(|at| (at + count - 1) % count).collect(),
            call_of: vec![0; operations.len()],
            answer_of: vec![0; operations.len()],
        };
        for (at, (_, kind, operation)) in events.into_iter().enumerate() {
            let event = at + 1;
            timeline.operation[event] = operation;
            timeline.is_call[event] = kind == 0;
            let of = if kind == 0 { &mut timeline.call_of } else { &mut timeline.answer_of };
            of[operation] = event;
        }
        timeline
    }

    /// Returns `event` if it is a call.
    fn call_from(&self, event: usize) -> Option<usize> {
        (event != HEAD && self.is_call[event]).then_some(event)
    }

    fn take(&mut self, operation: usize) {
        for event in [self.call_of[operation], self.answer_of[operation]] {
            self.next[self.previous[event]] = self.next[event];
            self.previous[self.next[event]] = self.previous[event];
        }
    }

    /// Restores the most recently removed operation.
    fn put_back(&mut self, operation: usize) {
        for event in [self.answer_of[operation], self.call_of[operation]] {
            self.next[self.previous[event]] = event;
            self.previous[self.next[event]] = event;
        }
    }
}

/// A backtracking point: a write that was chosen among several candidates.
struct Choice {
    /// The index of the write's call event.
    call: usize,
    /// The length of the order before the write.
    order_len: usize,
    /// The key's state before the write.
    before: State,
}

struct Search<'a> {
    operations: &'a [Settled],
    timeline: Timeline,
    /// The key's state after `order`.
    state: State,
    order: Vec<usize>,
    /// Per state, the number of remaining operations that observed it.
    unseen: HashMap<State, usize>,
    /// Each operation's random contribution to `hash`.
    marks: Vec<u128>,
    /// Hash of the set of linearized operations.
    hash: u128,
    /// Configurations already explored. A 128-bit collision is less likely than a hardware failure.
    tried: HashSet<(u128, State)>,
    choices: Vec<Choice>,
}

impl<'a> Search<'a> {
    fn new(operations: &'a [Settled]) -> Search<'a> {
        let mut rng = Rng::new(operations.len() as u64);
        let mut bits = || u128::from(rng.bits()) << 64 | u128::from(rng.bits());
        let mut unseen = HashMap::new();
        operations.iter().filter_map(|op| op.saw).for_each(|s| *unseen.entry(s).or_default() += 1);
        Search {
            operations,
            timeline: Timeline::new(operations),
            state: None,
            order: Vec::with_capacity(operations.len()),
            unseen,
            marks: operations.iter().map(|_| bits()).collect(),
            hash: 0,
            tried: HashSet::new(),
            choices: Vec::new(),
        }
    }

    fn run(mut self) -> bool {
        loop {
            self.append_free_operations();
            if self.order.len() == self.operations.len() {
                return true;
            }
            let first = self.timeline.next[HEAD];
            let mut call = if self.tried.insert((self.hash, self.state)) {
                self.choice_from(first)
            } else {
                None
            };
            while call.is_none() {
                let Some(choice) = self.choices.pop() else { return false };
                self.undo_to(&choice);
                call = self.choice_from(self.timeline.next[choice.call]);
            }
            let call = call.expect("the loop ends with one");
            self.choices.push(Choice { call, order_len: self.order.len(), before: self.state });
            self.append(self.timeline.operation[call]);
        }
    }

    /// Appends the operations that need no backtracking: first the reads of the current state, then
    /// writes whose values are never read. This is safe because any valid order stays valid when
    /// they are moved to this position.
    fn append_free_operations(&mut self) {
        let mut event = self.timeline.next[HEAD];
        while let Some(call) = self.timeline.call_from(event) {
            let operation = self.timeline.operation[call];
            event = self.timeline.next[call];
            if self.is_free(operation) {
                self.append(operation);
                // Start over, since this may have enabled other operations.
                event = self.timeline.next[HEAD];
            }
        }
    }

    fn is_free(&self, operation: usize) -> bool {
        let Settled { saw, wrote, .. } = self.operations[operation];
        match wrote {
            None => saw.is_none_or(|saw| saw == self.state),
            Some(value) => {
                saw.is_none() && self.left(self.state) == 0 && self.left(Some(value)) == 0
            }
        }
    }

    /// Returns the number of remaining operations that observed `state`.
    fn left(&self, state: State) -> usize {
        self.unseen.get(&state).copied().unwrap_or(0)
    }

    /// Returns the first write at or after `event` that can be linearized next.
    fn choice_from(&self, mut event: usize) -> Option<usize> {
        while let Some(call) = self.timeline.call_from(event) {
            let Settled { saw, wrote, .. } = self.operations[self.timeline.operation[call]];
            // Values are unique, so one that is yet to be read cannot be overwritten.
            let fits = match saw {
                None => self.left(self.state) == 0,
                Some(saw) => saw == self.state && self.left(self.state) == 1,
            };
            if wrote.is_some() && fits {
                return Some(call);
            }
            event = self.timeline.next[call];
        }
        None
    }

    fn append(&mut self, operation: usize) {
        let Settled { saw, wrote, .. } = self.operations[operation];
        if let Some(count) = saw.and_then(|saw| self.unseen.get_mut(&saw)) {
            *count -= 1;
        }
        if wrote.is_some() {
            self.state = wrote;
        }
        self.timeline.take(operation);
        self.hash ^= self.marks[operation];
        self.order.push(operation);
    }

    fn undo_to(&mut self, choice: &Choice) {
        for operation in self.order.drain(choice.order_len..).rev() {
            self.timeline.put_back(operation);
            self.hash ^= self.marks[operation];
            if let Some(saw) = self.operations[operation].saw {
                *self.unseen.entry(saw).or_default() += 1;
            }
        }
        self.state = choice.before;
    }
}
