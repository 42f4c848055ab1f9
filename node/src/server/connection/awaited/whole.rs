//! A read that a command of the server makes for its client, wherever the key lies.

use cairn_protocol::command::Spec;
use cairn_protocol::resp::{Argv, Limits, Value, ValueDecoder};

use crate::server::connection::tally::take_replies;
use crate::server::connection::thread::Scratch;
use crate::server::connection::{Connection, Gone};

/// The reason why such a command stops.
pub(super) enum Refusal {
    /// The client is told.
    Told(String),
    /// Its connection is over.
    Gone,
}

impl From<String> for Refusal {
    fn from(text: String) -> Refusal {
        Refusal::Told(text)
    }
}

impl From<Gone> for Refusal {
    fn from(Gone: Gone) -> Refusal {
        Refusal::Gone
    }
}

impl Connection {
    /// The whole reply to a read of one key, wherever it is answered.
    pub(super) async fn read_whole(
        &self,
        scratch: &mut Scratch,
        spec: &'static Spec,
        key: &[u8],
    ) -> Result<Value, Refusal> {
        let mut way = self.way(&mut scratch.submission);
        let words = [spec.name.as_bytes(), key];
        way.batch().push_read(spec, self.session.db, Argv::from(&words), false);
        way.run().await;
        if way.is_lost() {
            return Err(Refusal::Gone);
        }
        let (mut reply, deferred, rest) = {
            let mut batch = way.batch();
            let (deferred, rest) = (batch.take_deferred(), batch.take_rest());
            let mut reply = Vec::new();
            take_replies(&self.thread, &mut batch, &mut reply);
            (reply, deferred, rest)
        };
        for (_, read) in deferred {
            let whole = tokio::task::spawn_blocking(move || read.run_whole()).await;
            reply.extend(whole.map_err(|_| "ERR a value could not be read".to_owned())?);
        }
        let fetched = self.current().fetch_all(rest, &mut reply).await;
        fetched.map_err(|error| format!("ERR {error}"))?;
        let decoded = ValueDecoder::new(Limits::AUTHENTICATED).decode(&reply);
        match decoded {
            Ok((_, Some(value))) => Ok(value),
            Ok((_, None)) => Err("ERR a value could not be read whole".to_owned().into()),
            Err(error) => Err(format!("ERR a value is too long to be sent: {error}").into()),
        }
    }
}
