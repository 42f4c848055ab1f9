//! Shrinks a non-linearizable history to a small non-linearizable subset.
//!
//! It removes only a read, or a value with its write and all its observers. In a linearization each
//! value holds for one interval, and removing that interval linearizes the rest. So if the rest is
//! not linearizable, neither is the whole.

use std::collections::HashSet;

use super::is_linearizable;
use crate::history::{Operation, Value};

/// Returns the smallest non-linearizable subset found, sorted by time. `operations` must be
/// non-linearizable.
pub fn minimize(operations: &[Operation]) -> Vec<Operation> {
    let values: Vec<Value> = operations.iter().filter_map(|op| op.wrote).collect();
    let (mut kept, _) = reduce(operations.to_vec(), values, without);
    loop {
        let reads: Vec<Operation> = kept.iter().filter(|op| op.wrote.is_none()).copied().collect();
        let (fewer, reduced) = reduce(kept, reads, |all, gone| {
            all.iter().filter(|operation| !gone.contains(operation)).copied().collect()
        });
        let values: Vec<Value> = fewer.iter().filter_map(|op| op.wrote).collect();
        let (fewer, again) = reduce(fewer, values, without);
        kept = fewer;
        if !reduced && !again {
            break;
        }
    }
    kept.sort_by_key(|operation| operation.invoked);
    kept
}

/// Removes as many of `parts` as possible, large chunks first. Also returns whether any were
/// removed.
fn reduce<P: Copy + PartialEq>(
    mut operations: Vec<Operation>,
    mut parts: Vec<P>,
    leave_out: impl Fn(&[Operation], &[P]) -> Vec<Operation>,
) -> (Vec<Operation>, bool) {
    let mut piece_len = parts.len().div_ceil(2);
    let mut reduced = false;
    while piece_len > 0 {
        let mut from = 0;
        while from < parts.len() {
            let end = (from + piece_len).min(parts.len());
            let fewer = leave_out(&operations, &parts[from..end]);
            if fewer.len() < operations.len() && !is_linearizable(&fewer) {
                operations = fewer;
                parts.drain(from..end);
                reduced = true;
            } else {
                from = end;
            }
        }
        piece_len /= 2;
    }
    (operations, reduced)
}

/// Removes `values`, and transitively the values of swaps that observed them.
fn without(operations: &[Operation], values: &[Value]) -> Vec<Operation> {
    let mut gone: HashSet<Value> = values.iter().copied().collect();
    loop {
        let before = gone.len();
        for operation in operations {
            if let (Some(Some(saw)), Some(wrote)) = (operation.saw, operation.wrote)
                && gone.contains(&saw)
            {
                gone.insert(wrote);
            }
        }
        if gone.len() == before {
            break;
        }
    }
    let is_gone = |value: Option<Value>| value.is_some_and(|value| gone.contains(&value));
    let stays = |op: &&Operation| !is_gone(op.wrote) && !is_gone(op.saw.flatten());
    operations.iter().filter(stays).copied().collect()
}
