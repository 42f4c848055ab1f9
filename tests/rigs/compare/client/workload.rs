//! Generates batches of requests from a template, and checks their replies.

use std::io::{Error, Result};

use crate::common::{encode, next_random};
use crate::fail;
use crate::resp::{Reply, Request};

/// Replaced by the digits of a key number.
const DIGIT: u8 = b'#';

pub struct Workload {
    request: Request,
    /// Offsets of the key number's digits in `request`, least significant first.
    digits: Vec<usize>,
    is_expected: fn(&Reply) -> bool,
    /// The WAIT or WAITAOF that ends each batch; empty if there is none.
    barrier: Request,
    pub pipeline: u64,
}

fn encode_line(line: &str) -> Request {
    let mut request = Vec::new();
    if !line.is_empty() {
        encode(&mut request, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
    }
    request
}

fn is_positive(reply: &Reply) -> bool {
    match reply {
        Reply::Array(counts) => !counts.is_empty() && counts.iter().all(is_positive),
        _ => matches!(reply, Reply::Integer(1..)),
    }
}

fn is_stream_id(reply: &Reply) -> bool {
    let Reply::Text(text) = reply else { return false };
    let parts = str::from_utf8(text).ok().and_then(|text| text.split_once('-'));
    parts.is_some_and(|(ms, sequence)| ms.parse::<u64>().and(sequence.parse::<u64>()).is_ok())
}

impl Workload {
    pub fn new(command: &str, reply: &str, barrier: &str, pipeline: u64) -> Result<Workload> {
        let request = encode_line(command);
        let digits = (0..request.len()).rev().filter(|&at| request[at] == DIGIT).collect();
        let is_expected = match reply {
            "ok" => |reply: &Reply| matches!(reply, Reply::Text(text) if text == b"OK"),
            "positive" => is_positive,
            "stream-id" => is_stream_id,
            _ => return fail(format!("unknown reply type {reply}")),
        };
        Ok(Workload { request, digits, is_expected, barrier: encode_line(barrier), pipeline })
    }

    pub fn append_batch(&self, out: &mut Vec<u8>, random: &mut u64) {
        for _ in 0..self.pipeline {
            let (start, mut number) = (out.len(), next_random(random));
            out.extend_from_slice(&self.request);
            for at in &self.digits {
                out[start + at] = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
        out.extend_from_slice(&self.barrier);
    }

    pub fn replies_per_batch(&self) -> u64 {
        self.pipeline + u64::from(!self.barrier.is_empty())
    }

    /// Checks reply number `index` of a batch.
    pub fn check(&self, index: u64, reply: &Reply) -> Result<()> {
        let is_expected = if index < self.pipeline { self.is_expected } else { is_positive };
        let error = || Error::other(format!("unexpected reply {reply:?}"));
        is_expected(reply).then_some(()).ok_or_else(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_replies_and_missing_acknowledgements_fail() {
        let workload = Workload::new("SET k v", "ok", "WAITAOF 1 1 0", 1).unwrap();
        let synced = |replicas| Reply::Array(vec![Reply::Integer(1), Reply::Integer(replicas)]);
        assert!(workload.check(0, &Reply::ok()).and(workload.check(1, &synced(2))).is_ok());
        for (index, reply) in [(0, Reply::Nil), (1, synced(0)), (1, Reply::Integer(0))] {
            assert!(workload.check(index, &reply).is_err(), "{reply:?}");
        }
    }
}
