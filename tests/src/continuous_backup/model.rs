//! Decides whether restored data are a state that the cluster had.
//!
//! Each writer owns its keys and has one write in flight. Its state after a write can therefore
//! hold only from when that write was sent until the next was acknowledged. Restored data are
//! valid if these intervals, one for each writer, have an instant in common.

use std::ops::RangeInclusive;

use super::operations::{KEYS, State, key};

/// A writer's state after a write, and the Unix times between which the cluster may have had it.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) state: State,
    pub(super) from_us: u64,
    /// `u64::MAX` until the next write is acknowledged.
    pub(super) until_us: u64,
}

/// Returns the last interval in which every writer may have had its state in `found`.
pub(super) fn common_interval_us(
    histories: &[Vec<Version>],
    found: &[State],
) -> Result<RangeInclusive<u64>, String> {
    let mut common = vec![(0, u64::MAX)];
    for (writer, (history, state)) in histories.iter().zip(found).enumerate() {
        // A state recurs if a key is created and then deleted.
        let equal = history.iter().filter(|version| version.state == *state);
        let own = Vec::from_iter(equal.map(|version| (version.from_us, version.until_us)));
        if own.is_empty() {
            return Err(describe_mismatch(writer, history, state));
        }
        let both = intersect(&common, &own);
        if both.is_empty() {
            return Err(format!(
                "no common instant: writer {writer} had its state in {own:?}, and the writers \
                 before it had theirs in {common:?} (Unix microseconds)"
            ));
        }
        common = both;
    }
    let (from_us, until_us) = common.into_iter().max().expect("it is never empty");
    Ok(from_us..=until_us)
}

fn intersect(left: &[(u64, u64)], right: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a.0.max(b.0), a.1.min(b.1))));
    pairs.filter(|(from, until)| from <= until).collect()
}

fn describe_mismatch(writer: usize, history: &[Version], state: &State) -> String {
    let mut lines = vec![format!("writer {writer} never had this state")];
    let equal_keys =
        |step: &usize| history[*step].state.iter().zip(state).filter(|(a, b)| a == b).count();
    let closest = (0..history.len()).max_by_key(equal_keys).expect("the initial state");
    lines.push(format!("the closest is step {closest}, sent at {} us", history[closest].from_us));
    for at in (0..KEYS).filter(|at| history[closest].state[*at] != state[*at]) {
        let steps = (0..history.len()).filter(|step| history[*step].state[at] == state[at]);
        let step = steps.min_by_key(|step| step.abs_diff(closest));
        lines.push(format!("{} has the value of step {step:?}", key(writer, at)));
    }
    lines.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(first: u64, second: u64) -> State {
        let mut state = [0; KEYS];
        (state[0], state[1]) = (first, second);
        state
    }

    /// Returns a history that writes two keys in turn. Each write takes 10 us.
    fn history(start_us: u64) -> Vec<Version> {
        vec![
            Version { state: state(0, 0), from_us: 0, until_us: start_us + 10 },
            Version { state: state(1, 0), from_us: start_us, until_us: start_us + 20 },
            Version { state: state(1, 1), from_us: start_us + 10, until_us: u64::MAX },
        ]
    }

    #[test]
    fn a_write_without_its_predecessor_is_rejected() {
        let error = common_interval_us(&[history(100)], &[state(0, 1)]).expect_err("no prefix");
        assert!(error.contains("never had"), "{error}");
    }

    #[test]
    fn only_concurrent_writes_may_be_reordered() {
        let found = [state(0, 0), state(1, 0)];
        assert_eq!(common_interval_us(&[history(100), history(105)], &found), Ok(105..=110));
        assert!(common_interval_us(&[history(100), history(111)], &found).is_err());
    }
}
