//! Pub/sub subscriptions, as streams that reconnect automatically.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use cairn_protocol::resp::{Quoted, Value};
use futures_core::Stream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::cmd::Cmd;
use crate::error::{Action, Error};
use crate::heartbeat::wait_until_unresponsive;
use crate::hosts::Hosts;
use crate::reply::FromValue;
use crate::socket::Socket;

/// Capacity of the event queue. When it is full, reading stops, and the server buffers up to its
/// limit before it closes the connection.
const QUEUED_EVENTS: usize = 128;
/// Initial reconnect backoff, doubled after each failed attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A [`Stream`] of pub/sub messages, from [`Client::subscribe`](crate::Client::subscribe) and its
/// variants. It has a dedicated connection, which closes on drop.
///
/// After a lost connection it resubscribes and yields [`Event::Gap`]. The stream ends only after a
/// permanent error, such as a changed password. A slow consumer causes backpressure instead of
/// memory growth: at its limit (Redis: `client-output-buffer-limit`) the server closes the
/// connection, which is also a gap.
#[derive(Debug)]
#[must_use = "a subscription ends when it is dropped"]
pub struct Subscription {
    events: mpsc::Receiver<Result<Event, Error>>,
}

/// An item of a [`Subscription`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message was published.
    Message(Message),
    /// The subscription reconnected: messages published in between were missed.
    Gap,
}

/// A published message.
#[derive(Clone, PartialEq, Eq)]
pub struct Message {
    /// The channel it was published on.
    pub channel: Vec<u8>,
    /// The matching pattern, for [`Client::psubscribe`](crate::Client::psubscribe).
    pub pattern: Option<Vec<u8>>,
    /// The message, as it was published.
    pub payload: Vec<u8>,
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("channel", &Quoted(&self.channel))
            .field("pattern", &self.pattern.as_deref().map(Quoted))
            .field("payload", &Quoted(&self.payload))
            .finish()
    }
}

impl Subscription {
    /// Connects and subscribes. Messages published after this returns are delivered.
    pub(crate) async fn open(hosts: &Arc<Hosts>, topics: Topics) -> Result<Self, Error> {
        let (socket, early) = connect_and_subscribe(hosts, &topics).await?;
        let (sender, events) = mpsc::channel(QUEUED_EVENTS);
        let hosts = hosts.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = run_subscription(&hosts, &topics, socket, early, &sender) => {}
            }
        });
        Ok(Self { events })
    }

    /// Returns the next event, or `None` after an error. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Event, Error>> {
        self.events.recv().await
    }
}

impl Stream for Subscription {
    type Item = Result<Event, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().events.poll_recv(cx)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum TopicKind {
    Channels,
    Patterns,
    ShardChannels,
}

/// The subscribe command and its number of channels or patterns.
#[derive(Debug)]
pub(crate) struct Topics {
    subscribe: Cmd,
    count: usize,
}

impl Topics {
    pub(crate) fn new(kind: TopicKind, names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let subscribe = Cmd::new(match kind {
            TopicKind::Channels => "SUBSCRIBE",
            TopicKind::Patterns => "PSUBSCRIBE",
            TopicKind::ShardChannels => "SSUBSCRIBE",
        });
        let count = |(cmd, count): (Cmd, usize), name| (cmd.arg(name), count + 1);
        let (subscribe, count) = names.into_iter().fold((subscribe, 0), count);
        Self { subscribe, count }
    }
}

/// Connects and subscribes. Also returns the messages received before the last confirmation.
async fn connect_and_subscribe(
    hosts: &Arc<Hosts>,
    topics: &Topics,
) -> Result<(Socket, Vec<Message>), Error> {
    let mut socket = hosts.connect().await?;
    let subscribing = async {
        socket.send(std::slice::from_ref(&topics.subscribe)).await?;
        let (mut confirmed, mut early) = (0, Vec::new());
        // With no channels, wait for the server's error.
        while confirmed < topics.count.max(1) {
            match PubSubFrame::read(socket.incoming.receive().await?)? {
                PubSubFrame::Message(message) => early.push(message),
                PubSubFrame::Confirmed => confirmed += 1,
                PubSubFrame::Other => {}
            }
        }
        Ok(early)
    };
    let early =
        timeout(hosts.options.connect_timeout, subscribing).await.unwrap_or(Err(Error::Timeout))?;
    Ok((socket, early))
}

/// Resubscribes with backoff until it succeeds or fails permanently.
async fn resubscribe(hosts: &Arc<Hosts>, topics: &Topics) -> Result<(Socket, Vec<Message>), Error> {
    let mut pause = BACKOFF_MIN;
    loop {
        let error = match connect_and_subscribe(hosts, topics).await {
            Err(error) => error,
            listening => return listening,
        };
        let is_transient = matches!(error, Error::ConnectionLost(_) | Error::Timeout)
            || matches!(error.action(), Action::Refresh | Action::Retry);
        if !is_transient {
            return Err(error);
        }
        sleep(pause).await;
        pause = (pause * 2).min(BACKOFF_MAX);
    }
}

/// Forwards messages across reconnects, until the receiver is dropped or a permanent error occurs.
async fn run_subscription(
    hosts: &Arc<Hosts>,
    topics: &Topics,
    mut socket: Socket,
    mut early: Vec<Message>,
    events: &mpsc::Sender<Result<Event, Error>>,
) {
    loop {
        for message in early {
            if events.send(Ok(Event::Message(message))).await.is_err() {
                return;
            }
        }
        // Reconnect, whatever ended this connection.
        let heartbeat = socket.heartbeat.take();
        tokio::select! {
            _ = forward(&mut socket, events) => {}
            _ = wait_until_unresponsive(heartbeat) => {}
        }
        drop(socket);
        let event = match resubscribe(hosts, topics).await {
            Ok(listening) => {
                (socket, early) = listening;
                Ok(Event::Gap)
            }
            Err(error) => return drop(events.send(Err(error)).await),
        };
        if events.send(event).await.is_err() {
            return;
        }
    }
}

/// Forwards the messages of one connection until it fails.
async fn forward(
    socket: &mut Socket,
    events: &mpsc::Sender<Result<Event, Error>>,
) -> Result<(), Error> {
    loop {
        if let PubSubFrame::Message(message) = PubSubFrame::read(socket.incoming.receive().await?)?
        {
            events.send(Ok(Event::Message(message))).await.map_err(|_| Error::NotSent)?;
        }
    }
}

/// A frame received on a subscriber connection.
#[derive(Debug, PartialEq)]
enum PubSubFrame {
    Message(Message),
    /// Confirms one channel or pattern.
    Confirmed,
    Other,
}

impl PubSubFrame {
    /// Parses a RESP3 push or the equivalent RESP2 array.
    ///
    /// # Errors
    /// An error reply, or the server ended the subscription, as when a slot migrates.
    fn read(value: Value) -> Result<Self, Error> {
        let items = match value {
            Value::Push(items) | Value::Array(items) => items,
            Value::Error(text) => return Err(Error::Server(text)),
            _ => return Ok(Self::Other),
        };
        // Non-string items (subscription counts) are ignored.
        let mut words = items.into_iter().map(|item| Vec::from_value(item).unwrap_or_default());
        let mut next = || words.next().unwrap_or_default();
        Ok(match &next()[..] {
            b"message" | b"smessage" => {
                Self::Message(Message { channel: next(), pattern: None, payload: next() })
            }
            b"pmessage" => {
                let pattern = Some(next());
                Self::Message(Message { channel: next(), pattern, payload: next() })
            }
            b"subscribe" | b"psubscribe" | b"ssubscribe" => Self::Confirmed,
            b"unsubscribe" | b"punsubscribe" | b"sunsubscribe" => {
                let ended = io::Error::other("the server ended the subscription");
                return Err(Error::ConnectionLost(Arc::new(ended)));
            }
            _ => Self::Other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulks(words: &[&str]) -> Vec<Value> {
        words.iter().map(|word| Value::Bulk(word.as_bytes().to_vec())).collect()
    }

    #[test]
    fn resp2_and_resp3_parse_identically() {
        let message = |pattern: Option<&str>| {
            let pattern = pattern.map(|pattern| pattern.as_bytes().to_vec());
            PubSubFrame::Message(Message {
                channel: b"c".to_vec(),
                pattern,
                payload: b"p".to_vec(),
            })
        };
        let mut confirmation = bulks(&["subscribe", "c"]);
        confirmation.push(Value::Int(1));
        let rows = [
            (bulks(&["message", "c", "p"]), message(None)),
            (bulks(&["smessage", "c", "p"]), message(None)),
            (bulks(&["pmessage", "c*", "c", "p"]), message(Some("c*"))),
            (confirmation, PubSubFrame::Confirmed),
            (bulks(&["pong", ""]), PubSubFrame::Other),
            (Vec::new(), PubSubFrame::Other),
        ];
        for (items, wanted) in rows {
            assert_eq!(PubSubFrame::read(Value::Array(items.clone())).unwrap(), wanted);
            assert_eq!(PubSubFrame::read(Value::Push(items)).unwrap(), wanted);
        }
        assert!(PubSubFrame::read(Value::Push(bulks(&["sunsubscribe", "c"]))).is_err());
        assert!(PubSubFrame::read(Value::Error("NOPERM x".into())).is_err());
    }
}
