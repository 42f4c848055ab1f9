//! Scatter-gather search. A node sends [`Inquiry::words`] to each shard and passes the replies to
//! [`Inquiry::take`] until that yields the result.
//!
//! Each shard reports which units it covered. A reply is produced only if every unit was covered
//! exactly once, even during migration.

use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec, TABLE};
use cairn_protocol::resp::{Argv, Proto, Writer};

use super::answer::{Moment, Pages, answer};
use super::gather::gather;
use super::part::{Body, Part, Question, decode, encode};
use super::request::{Asks, Form, Request};
use super::score::Counts;
use super::survey::{self, SURVEY};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::ReadContext;
use crate::keyspace::units::{are_all, own_units};
use crate::query::budget::Budget;

/// A client's request and its state between rounds.
#[derive(Debug)]
pub struct Inquiry {
    command: CommandId,
    db: u64,
    words: Vec<Vec<u8>>,
    question: Question,
}

/// The outcome of a round of replies.
#[derive(Debug)]
pub enum Progress {
    /// Query the shards again immediately.
    Again,
    /// Keys are migrating or definitions are changing: retry shortly. The error is returned on
    /// timeout.
    Unsettled(WireError),
    /// The index covers keys that the client may not read.
    Denied,
    /// The reply, or an error.
    Reply(Vec<u8>),
    /// The rows of an aggregation with a cursor.
    Pages(Pages),
}

impl Inquiry {
    /// Whether a request needs node-level handling even on a single shard, for a cursor or a clock.
    pub fn needs_node(spec: &Spec, argv: Argv<'_>) -> bool {
        match spec.id {
            CommandId::FtHybrid | CommandId::FtProfile => true,
            CommandId::FtAggregate => Request::parse(spec.id, argv).is_ok_and(|request| {
                matches!(&request.asks, Asks::Documents(search)
                    if matches!(&search.form, Form::Aggregation(asked) if asked.paging.is_some()))
            }),
            _ => false,
        }
    }

    /// Starts a search for a client that may read the key patterns in `readable`; `None` means all
    /// keys.
    pub fn new(spec: &Spec, db: u64, argv: Argv<'_>, readable: Option<Vec<Vec<u8>>>) -> Inquiry {
        let words = argv.iter().map(<[u8]>::to_vec).collect();
        Inquiry {
            command: spec.id,
            db,
            words,
            question: Question { readable, ..Question::default() },
        }
    }

    /// Returns the `_search` arguments to send to each of `shards` shards.
    pub fn words(&mut self, shards: usize) -> Vec<Vec<u8>> {
        self.question.is_shared = shards > 1;
        let head = [
            b"_search".to_vec(),
            self.command.number().to_le_bytes().to_vec(),
            encode(&self.question),
        ];
        head.into_iter().chain(self.words.iter().cloned()).collect()
    }

    /// Processes a round of replies, which must be in the same shard order each time. `seed` drives
    /// random sampling.
    pub fn take(
        &mut self,
        replies: &[Vec<u8>],
        proto: Proto,
        seed: u64,
        elapsed_ms: f64,
    ) -> Progress {
        if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-")) {
            return Progress::Reply(error.clone());
        }
        let mut out = Vec::new();
        let mut w = Writer::new(&mut out, proto);
        let moment = Moment { budget: Budget::new(false), seed, elapsed_ms };
        match self.take_parts(replies, moment, &mut w) {
            Ok(Some(progress)) => return progress,
            Ok(None) => {}
            Err(Failure::Reply(error)) => w.error(&error),
            Err(Failure::Store(_) | Failure::Deferred) => w.error(&foreign()),
        }
        Progress::Reply(out)
    }

    fn take_parts(
        &mut self,
        replies: &[Vec<u8>],
        moment: Moment,
        w: &mut Writer<'_>,
    ) -> Outcome<Option<Progress>> {
        let parts: Option<Vec<Part>> = replies.iter().map(|reply| part_in(reply)).collect();
        let mut parts = parts.ok_or_else(foreign)?;
        parts.retain(|part| part.body != Body::Nothing);
        if parts.iter().any(|part| part.body == Body::Denied) {
            return Ok(Some(Progress::Denied));
        }
        if !are_all(self.db, parts.iter().flat_map(|part| part.units.iter().copied()).collect()) {
            return Ok(Some(Progress::Unsettled(WireError::TryAgain)));
        }
        let definition = std::mem::take(&mut parts[0].definition);
        if parts[1..].iter().any(|part| part.definition != definition) {
            return Ok(Some(Progress::Unsettled(WireError::Static(
                "ERR the shards have different definitions of this index: send its last FT.ALTER again, or drop it \
                 and create it anew",
            ))));
        }
        let (mut counts, mut bodies) = (None::<Counts>, Vec::new());
        for part in parts {
            match part.body {
                Body::Counts(own) => counts.get_or_insert_default().add(own),
                body => bodies.push(body),
            }
        }
        if counts.is_some() {
            self.question.counts = counts;
            return Ok(Some(Progress::Again));
        }
        let words: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).collect();
        let request = Request::parse(self.command, Argv::from(&words[..]))?;
        Ok(answer(&request, (&definition, bodies), moment, w)?.map(Progress::Pages))
    }
}

fn foreign() -> WireError {
    WireError::Static(
        "ERR the nodes that were asked for this search have different builds: finish the upgrade",
    )
}

pub(super) fn part_in(reply: &[u8]) -> Option<Part> {
    let line = reply.iter().position(|&byte| byte == b'\n')?;
    decode(reply.get(line + 1..)?.strip_suffix(b"\r\n")?)
}

/// `_search command question argument ...`
pub(crate) fn answer_part(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if &argv[3] == SURVEY {
        w.bulk(&encode(&survey::answer(cx, &argv[4])?));
        return Ok(());
    }
    let number = argv[1].try_into().map(u16::from_le_bytes).ok();
    let spec = TABLE.iter().find(|spec| Some(spec.id.number()) == number);
    let (spec, question) = spec.zip(decode::<Question>(&argv[2])).ok_or_else(foreign)?;
    let mut part = Part { units: own_units(cx.units, cx.db), ..Part::default() };
    if !part.units.is_empty() {
        let words: Vec<&[u8]> = argv.iter().skip(3).collect();
        let request = Request::parse(spec.id, Argv::from(&words[..]))?;
        (part.definition, part.body) = gather(cx, &request, &question)?;
    }
    w.bulk(&encode(&part));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::units::units_of;

    #[test]
    fn no_key_may_be_left_out_or_answered_for_twice() {
        for (runs, wanted) in [
            (vec![(0, 16383)], true),
            (vec![(100, 16383), (0, 99)], true),
            (vec![], false),
            (vec![(0, 98), (100, 16383)], false),
            (vec![(0, 100), (100, 16383)], false),
            (vec![(0, 16382)], false),
        ] {
            assert_eq!(are_all(0, runs.clone()), wanted, "{runs:?}");
        }
        assert!(are_all(3, vec![units_of(3)]) && !are_all(3, vec![units_of(4)]));
    }
}
