//! A linearizability checker. It looks for a total order of operations, each placed between its
//! invocation and its reply, in which every read sees the latest write.
//!
//! Keys are independent, so each is checked separately, by Wing and Gong's search with Lowe's
//! memoization ("Testing for linearizability", 2016). Unique values make this fast: a read
//! identifies its write, so an unanswered write either took effect before it was read or can be
//! dropped, and a value that is yet to be read cannot be overwritten. [`shrink`] minimizes a
//! failing history.

mod search;
pub mod shrink;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use crate::history::{Operation, State, Value};

/// A non-linearizable history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The key whose history is not linearizable.
    pub key: u64,
    /// Number of operations on the key.
    pub operations: usize,
    /// The smallest non-linearizable subset found, sorted by invocation time.
    pub least: Vec<Operation>,
}

/// Checks a history of operations on any number of keys.
///
/// # Errors
/// The first key that is not linearizable.
///
/// # Panics
/// If two operations write the same value to one key.
pub fn check(history: &[Operation]) -> Result<(), Violation> {
    let mut keys: BTreeMap<u64, Vec<Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(operation.key).or_default().push(*operation);
    }
    for (key, operations) in keys {
        if !is_linearizable(&operations) {
            let least = shrink::minimize(&operations);
            return Err(Violation { key, operations: operations.len(), least });
        }
    }
    Ok(())
}

/// Whether the operations on one key are linearizable.
fn is_linearizable(operations: &[Operation]) -> bool {
    settle(operations).is_some_and(|settled| search::order_exists(&settled))
}

/// An operation that is known to have taken effect between `invoked` and `returned`.
#[derive(Clone, Copy, Debug)]
struct Settled {
    invoked: u64,
    returned: u64,
    saw: Option<State>,
    wrote: Option<Value>,
}

/// Resolves unanswered writes. One whose value was read took effect before that read returned; any
/// other is dropped, which cannot introduce a violation. Returns `None` if a value was read but
/// never written.
fn settle(operations: &[Operation]) -> Option<Vec<Settled>> {
    let mut writers = HashMap::new();
    for (at, operation) in operations.iter().enumerate() {
        if let Some(value) = operation.wrote {
            let other = writers.insert(value, at);
            assert!(other.is_none(), "{value} is written to key {} twice", operation.key);
        }
    }
    let mut returned: Vec<Option<u64>> = operations.iter().map(|op| op.returned).collect();
    let mut open: Vec<usize> = (0..operations.len()).filter(|at| returned[*at].is_some()).collect();
    while let Some(at) = open.pop() {
        let Some(Some(value)) = operations[at].saw else { continue };
        let writer = *writers.get(&value)?;
        if operations[writer].returned.is_some() {
            continue;
        }
        let seen = returned[at].expect("only such are open").max(operations[writer].invoked);
        if returned[writer].is_none_or(|bound| seen < bound) {
            returned[writer] = Some(seen);
            open.push(writer);
        }
    }
    let settled = operations.iter().zip(returned).filter_map(|(operation, returned)| {
        let &Operation { invoked, saw, wrote, .. } = operation;
        Some(Settled { invoked, returned: returned?, saw, wrote })
    });
    Some(settled.collect())
}

/// Width of a violation's timeline.
const COLUMNS: u64 = 40;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { key, operations, least } = self;
        writeln!(
            f,
            "key {key} is not linearizable; of {operations} operations these {} show it (times \
             since the first; > is without an answer):",
            least.len()
        )?;
        let from = least.iter().map(|op| op.invoked).min().unwrap_or(0);
        let end = least.iter().map(|op| op.returned.unwrap_or(op.invoked)).max().unwrap_or(0);
        let column = |time: u64| {
            let share = u128::from(time - from) * u128::from(COLUMNS - 1);
            (share / u128::from((end - from).max(1))) as usize
        };
        for operation in least {
            let start = column(operation.invoked);
            let len = column(operation.returned.unwrap_or(end)).max(start) - start + 1;
            let mark = if operation.returned.is_some() { "=" } else { ">" };
            let picture = format!("{}{}", " ".repeat(start), mark.repeat(len));
            let until = operation.returned.map_or_else(|| "?".into(), |t| (t - from).to_string());
            writeln!(
                f,
                "  |{picture:<width$}| {:>12} .. {until:<12} {operation}",
                operation.invoked - from,
                width = COLUMNS as usize,
            )?;
        }
        Ok(())
    }
}

impl std::error::Error for Violation {}
