//! Generates batches of requests from a template, and checks their replies.

use std::io::{Error, Result};
use std::ops::Range;

use crate::resp::encode;

/// The digits that one random number supplies.
const RANDOM_DIGITS: usize = 16;

/// What each connection sends, and the replies that it expects.
///
/// In a template, `;` separates commands, a space separates words, and `^` is a space within a
/// word. Each `#` is a random digit, and a run of `%` is the number of the request. The word
/// `VALUE` stands for a value of the given size.
#[derive(Debug)]
pub struct Workload {
    request: Vec<u8>,
    commands: u64,
    random_digits: Vec<Range<usize>>,
    counter_digits: Vec<Range<usize>>,
    requests_made: u64,
    random_state: u64,
    /// Requests per batch.
    pub pipeline: u64,
    /// How the reply to a request's last command begins. No reply may hold an error or a null.
    pub reply: String,
    /// How the errors begin that count as rejections instead of failing the run.
    pub rejection: String,
    barrier: Vec<u8>,
}

/// Encodes the commands of a template, and returns their number too.
pub(crate) fn encode_template(template: &str, value_bytes: usize) -> (Vec<u8>, u64) {
    let expand = |word: &str| match word {
        "VALUE" => "v".repeat(value_bytes),
        _ => word.replace('^', " "),
    };
    let (mut out, mut commands) = (Vec::new(), 0);
    for command in template.split_terminator(';') {
        encode(&mut out, &Vec::from_iter(command.split(' ').map(expand)));
        commands += 1;
    }
    (out, commands)
}

/// Returns the runs of `mark`, cut into pieces of at most `len_max`.
fn runs(request: &[u8], mark: u8, len_max: usize) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for at in (0..request.len()).filter(|at| request[*at] == mark) {
        match runs.last_mut() {
            Some(run) if run.end == at && run.len() < len_max => run.end += 1,
            _ => runs.push(at..at + 1),
        }
    }
    runs
}

fn write_digits(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Returns the next number of a SplitMix64 sequence.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let bits = (*state ^ *state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

impl Workload {
    /// Makes an unpipelined workload. `barrier` is a WAIT or WAITAOF to end each batch, or empty.
    pub fn new(template: &str, value_bytes: usize, barrier: &str, seed: u64) -> Workload {
        let (request, commands) = encode_template(template, value_bytes);
        Workload {
            random_digits: runs(&request, b'#', RANDOM_DIGITS),
            counter_digits: runs(&request, b'%', usize::MAX),
            request,
            commands,
            requests_made: 0,
            random_state: seed,
            pipeline: 1,
            reply: String::new(),
            rejection: "OOM".to_owned(),
            barrier: encode_template(barrier, 0).0,
        }
    }

    pub(crate) fn append_batch(&mut self, out: &mut Vec<u8>) {
        for _ in 0..self.pipeline {
            let start = out.len();
            out.extend_from_slice(&self.request);
            let request = &mut out[start..];
            for run in &self.random_digits {
                write_digits(&mut request[run.clone()], next_random(&mut self.random_state));
            }
            for run in &self.counter_digits {
                write_digits(&mut request[run.clone()], self.requests_made);
            }
            self.requests_made += 1;
        }
        out.extend_from_slice(&self.barrier);
    }

    pub(crate) fn replies_per_batch(&self) -> u64 {
        self.pipeline * self.commands + u64::from(!self.barrier.is_empty())
    }

    /// Checks reply number `index` of a batch. Returns whether it rejects its request.
    pub(crate) fn check(&self, index: u64, reply: &[u8], is_failure: bool) -> Result<bool> {
        let is_right = if index == self.pipeline * self.commands {
            !reply.windows(3).any(|count| count == b":0\r")
        } else if !(index + 1).is_multiple_of(self.commands) {
            true
        } else if reply[0] == b'-' && reply[1..].starts_with(self.rejection.as_bytes()) {
            return Ok(true);
        } else {
            reply.starts_with(self.reply.as_bytes())
        };
        if is_right && !is_failure {
            return Ok(false);
        }
        let start = &reply[..reply.len().min(200)];
        Err(Error::other(format!("unexpected reply {}", start.escape_ascii())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_expands_to_numbered_requests() {
        let mut workload = Workload::new("SET k^%% VALUE;GET #", 3, "WAIT 1 0", 1);
        workload.pipeline = 2;
        let mut batch = Vec::new();
        workload.append_batch(&mut batch);
        let wanted = encode_template("SET k^00 vvv;GET 5;SET k^01 vvv;GET 9;WAIT 1 0", 0);
        assert_eq!(batch.escape_ascii().to_string(), wanted.0.escape_ascii().to_string());
        assert_eq!(workload.replies_per_batch(), wanted.1);
    }

    #[test]
    fn wrong_replies_and_missing_acknowledgements_fail() {
        let mut workload = Workload::new("MULTI;EXEC", 0, "WAITAOF 1 1 0", 1);
        workload.reply = "*1".to_owned();
        for (index, reply, is_failure, is_rejected) in [
            (0, "+OK\r\n", false, Some(false)),
            (0, "-ERR no\r\n", true, None),
            (1, "*1\r\n:0\r\n", false, Some(false)),
            (1, "*1\r\n$-1\r\n", true, None),
            (1, "*0\r\n", false, None),
            (1, "-OOM full\r\n", true, Some(true)),
            (2, "*2\r\n:1\r\n:2\r\n", false, Some(false)),
            (2, "*2\r\n:1\r\n:0\r\n", false, None),
        ] {
            let verdict = workload.check(index, reply.as_bytes(), is_failure);
            assert_eq!(verdict.ok(), is_rejected, "{reply}");
        }
    }
}
