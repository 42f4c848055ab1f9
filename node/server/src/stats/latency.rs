//! LATENCY: the last 160 samples above `latency-monitor-threshold` for each event type.

use std::collections::{BTreeMap, VecDeque};

use cairn_host::clock;
use parking_lot::Mutex;

/// Samples kept per event type, as in Redis.
const SAMPLES: usize = 160;

/// A latency event type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// A command that is not O(1) or O(log n).
    Command,
    /// An O(1) or O(log n) command.
    FastCommand,
    /// The time that a client's writes wait to be committed and durable.
    LogCommit,
}

impl Event {
    const ALL: [Event; 3] = [Event::Command, Event::FastCommand, Event::LogCommit];

    /// Returns the event's name, which matches Redis's if Redis has the event.
    pub fn name(self) -> &'static str {
        match self {
            Event::Command => "command",
            Event::FastCommand => "fast-command",
            Event::LogCommit => "log-commit",
        }
    }

    /// Looks up an event by name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Event> {
        Event::ALL.into_iter().find(|event| event.name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Returns troubleshooting advice for LATENCY DOCTOR.
    pub fn advice(self) -> &'static str {
        match self {
            Event::Command => {
                "SLOWLOG GET names the commands. Ask for less at a time: SCAN instead of KEYS, \
                 ranges instead of whole collections."
            }
            Event::FastCommand => {
                "The machine is short of CPU or memory: check its load, and whether it is \
                 swapping."
            }
            Event::LogCommit => {
                "The disk or the network between the nodes is slow: see CAIRN.RAFT STATUS, and the \
                 disk's latency."
            }
        }
    }
}

/// An event's maximum latency within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Unix time.
    pub at_seconds: u64,
    /// The latency.
    pub took_ms: u64,
}

/// The samples of one event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Series {
    /// The samples, oldest first.
    pub samples: VecDeque<Sample>,
    /// The maximum latency since the last reset.
    pub longest_ms: u64,
}

impl Series {
    fn add(&mut self, new: Sample) {
        self.longest_ms = self.longest_ms.max(new.took_ms);
        match self.samples.back_mut() {
            Some(last) if last.at_seconds == new.at_seconds => {
                last.took_ms = last.took_ms.max(new.took_ms);
            }
            _ => {
                if self.samples.len() == SAMPLES {
                    self.samples.pop_front();
                }
                self.samples.push_back(new);
            }
        }
    }
}

/// Recent latency spikes by event type.
#[derive(Debug, Default)]
pub struct LatencyMonitor(Mutex<BTreeMap<Event, Series>>);

impl LatencyMonitor {
    /// Records a sample if it reaches `threshold_ms`. A threshold of 0 disables recording.
    #[inline]
    pub fn note(&self, event: Event, nanos: u64, threshold_ms: u64) {
        let took_ms = nanos / 1_000_000;
        if threshold_ms > 0 && took_ms >= threshold_ms {
            self.add(event, Sample { at_seconds: clock::wall_ms() / 1000, took_ms });
        }
    }

    fn add(&self, event: Event, sample: Sample) {
        self.0.lock().entry(event).or_default().add(sample);
    }

    /// Every event that has samples.
    pub fn all(&self) -> Vec<(Event, Series)> {
        self.0.lock().iter().map(|(event, series)| (*event, series.clone())).collect()
    }

    /// Returns an event's samples.
    pub fn of(&self, event: Event) -> Option<Series> {
        self.0.lock().get(&event).cloned()
    }

    /// Clears an event and returns whether it had samples.
    pub fn reset(&self, event: Event) -> bool {
        self.0.lock().remove(&event).is_some()
    }

    /// Clears all events and returns how many there were.
    pub fn reset_all(&self) -> usize {
        std::mem::take(&mut *self.0.lock()).len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_one_sample_per_second_and_drops_the_oldest() {
        let monitor = LatencyMonitor::default();
        let sample = |at_seconds, took_ms| Sample { at_seconds, took_ms };
        for (at, ms) in [(1, 5), (1, 9), (1, 3), (2, 4)] {
            monitor.add(Event::Command, sample(at, ms));
        }
        let series = monitor.of(Event::Command).expect("it has samples");
        assert_eq!(series.samples, [sample(1, 9), sample(2, 4)]);
        (3..=SAMPLES as u64 + 2).for_each(|at| monitor.add(Event::Command, sample(at, 1)));
        let series = monitor.of(Event::Command).expect("it has samples");
        assert_eq!((series.samples.len(), series.samples[0]), (SAMPLES, sample(3, 1)));
        assert_eq!(series.longest_ms, 9, "it outlives its sample");
        assert!(monitor.reset(Event::Command) && !monitor.reset(Event::Command));
    }

    #[test]
    fn only_what_reaches_the_threshold_is_kept() {
        let monitor = LatencyMonitor::default();
        monitor.note(Event::FastCommand, 9_999_999, 10);
        monitor.note(Event::FastCommand, u64::MAX, 0);
        assert_eq!(monitor.all(), []);
        monitor.note(Event::FastCommand, 10_000_000, 10);
        assert_eq!(monitor.all()[0].1.longest_ms, 10);
        assert_eq!(monitor.reset_all(), 1);
    }

    #[test]
    fn events_are_found_by_their_names() {
        for event in Event::ALL {
            assert_eq!(Event::named(event.name().to_uppercase().as_bytes()), Some(event));
        }
        assert_eq!(Event::named(b"fork"), None);
    }
}
