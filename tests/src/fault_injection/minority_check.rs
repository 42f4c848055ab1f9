//! Checks that nodes that cannot reach a majority acknowledge nothing.

use std::time::Duration;

use super::clients::Record;

/// How long a partitioned leader may still serve lease reads, with slack for scheduling delays.
const LEASE: Duration = Duration::from_millis(600);

/// An interval during which some nodes could not reach a majority.
pub struct Minority {
    /// The nodes in the minority.
    pub nodes: Vec<usize>,
    /// Start, in nanoseconds since the clients started.
    pub from: u64,
    /// End, in the same unit.
    pub until: u64,
}

/// Checks that no minority acknowledged anything, and that some write was attempted there unless
/// the partitions were too short.
///
/// # Errors
/// The acknowledged operation, or the lack of attempts.
pub fn check_minorities(minorities: &[Minority], records: &[Record]) -> Result<(), String> {
    let mut asked = 0;
    for minority in minorities {
        asked += check_minority(minority, records)?;
    }
    let lasted: u64 = minorities.iter().map(|minority| minority.until - minority.from).sum();
    match asked {
        0 if lasted > 4 * LEASE.as_nanos() as u64 => Err("no minority was ever written to".into()),
        _ => Ok(()),
    }
}

/// Checks that the minority acknowledged no write, and no read after the lease expired. Returns the
/// number of attempted writes.
fn check_minority(minority: &Minority, records: &[Record]) -> Result<u64, String> {
    let Minority { nodes, from, until } = minority;
    let lease = LEASE.as_nanos() as u64;
    let mut asked = 0;
    for Record { operation, node } in records.iter().filter(|record| nodes.contains(&record.node)) {
        let is_write = operation.wrote.is_some();
        let starts = if is_write { *from } else { from + lease };
        if !(starts..*until).contains(&operation.invoked) {
            continue;
        }
        asked += u64::from(is_write);
        if operation.returned.is_some_and(|returned| returned < *until) {
            return Err(format!("node {node} had no majority and yet {operation}: {operation:?}"));
        }
    }
    Ok(asked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Operation;

    /// Checks one operation sent to node 2, which is in a minority from 1 s to 5 s.
    fn check_one(operation: Operation) -> Result<(), String> {
        let minority = Minority { nodes: vec![2], from: SECOND, until: 5 * SECOND };
        check_minorities(&[minority], &[Record { operation, node: 2 }])
    }

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_minority_may_acknowledge_nothing_and_must_have_been_asked() {
        let write =
            |from: u64, until: u64| Operation::write(1, 0, 7, from * SECOND, until * SECOND);
        let read = |from: u64, until: u64| Operation::read(1, 0, None, from, until);
        assert!(check_one(write(2, 3)).is_err_and(|why| why.contains("had no majority")));
        assert_eq!(check_one(write(2, 6)), Ok(()), "answered when it was none any more");
        assert_eq!(check_one(write(2, 3).unanswered()), Ok(()));
        assert!(check_one(write(0, 3)).is_err_and(|why| why.contains("was ever written to")));
        let lease = LEASE.as_nanos() as u64;
        let read_late = check_one(read(SECOND + lease, 3 * SECOND));
        assert!(read_late.is_err_and(|why| why.contains("reads nothing")));
        let read_early = check_one(read(SECOND + lease / 2, 3 * SECOND));
        assert!(read_early.is_err_and(|why| why.contains("was ever written to")));
    }
}
