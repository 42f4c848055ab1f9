//! `cluster-slot-stats-enabled`: the metrics that CLUSTER SLOT-STATS reports besides key counts.

use super::values::{one_of, text_value};

/// The metrics that are counted for each slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotMetrics {
    /// Whether to track command execution time.
    pub time: bool,
    /// Whether to track request and reply bytes.
    pub bytes: bool,
    /// The value was given as `yes`, and is reported that way.
    pub is_all: bool,
}

impl SlotMetrics {
    /// Whether any metric is enabled.
    pub fn is_enabled(self) -> bool {
        self.time || self.bytes
    }

    pub(super) fn parse(text: &str) -> Result<SlotMetrics, String> {
        let mut metrics = SlotMetrics::default();
        let words: Vec<&str> = text_value(text).split_ascii_whitespace().collect();
        let known = [("no", 0), ("yes", 1), ("cpu", 2), ("net", 3)];
        if words.is_empty() {
            one_of("", &known)?;
        }
        for word in &words {
            match one_of(word, &known)? {
                0 | 1 if words.len() > 1 => {
                    return Err("'yes' and 'no' cannot be combined with other values".to_owned());
                }
                0 => {}
                1 => metrics = SlotMetrics { time: true, bytes: true, is_all: true },
                2 => metrics.time = true,
                _ => metrics.bytes = true,
            }
        }
        Ok(metrics)
    }

    pub(super) fn text(self) -> String {
        let named = match self {
            SlotMetrics { is_all: true, .. } => "yes",
            SlotMetrics { time: true, bytes: true, .. } => "cpu net",
            SlotMetrics { time: true, .. } => "cpu",
            SlotMetrics { bytes: true, .. } => "net",
            _ => "no",
        };
        named.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_reads_what_redis_and_valkey_read() {
        let normalized = |text| SlotMetrics::parse(text).map(SlotMetrics::text);
        for text in ["no", "yes", "cpu", "net", "cpu net"] {
            assert_eq!(normalized(text), Ok(text.to_owned()));
        }
        assert_eq!(normalized("NET cpu"), Ok("cpu net".to_owned()));
        for text in ["", "mem", "yes cpu", "no no", "maybe"] {
            assert!(normalized(text).is_err(), "{text}");
        }
    }
}
