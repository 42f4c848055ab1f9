//! Failover for redis-rs's `PubSub`. It talks over an in-memory pipe to a relay, which reconnects
//! and resubscribes.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use ::redis::aio::PubSub;
use ::redis::{RedisConnectionInfo, RedisResult};
use cairn_protocol::command::CommandId as Id;
use cairn_protocol::resp::Value;

use super::convert::{connect_error, encoded};
use crate::cmd::Cmd;
use crate::error::Error;
use crate::heartbeat::wait_until_unresponsive;
use crate::hosts::Hosts;
use crate::options::Options;
use crate::reply::{List, read};
use crate::retry::{Effect, RetryState};
use crate::socket::{Socket, write};

const PIPE_BYTES: usize = 64 << 10;

pub(super) async fn open(options: Options) -> RedisResult<PubSub> {
    let hosts = Hosts::new(options);
    let node = hosts.connect().await.map_err(connect_error)?;
    let (theirs, ours) = tokio::io::duplex(PIPE_BYTES);
    let user = Socket::new(tokio::io::split(ours), hosts.options.limits);
    let relay = Relay { user, pending: None, channels: BTreeSet::new(), patterns: BTreeSet::new() };
    tokio::spawn(relay.run(hosts, node));
    // With these settings, redis-rs sends no handshake of its own.
    PubSub::new(&RedisConnectionInfo::default().set_skip_set_lib_name(), theirs).await
}

struct Relay {
    user: Socket,
    /// The user's unanswered request, which is resent after a failover.
    pending: Option<Cmd>,
    /// The subscriptions that have been confirmed to the user.
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
}

/// Why the relay stops using a node.
enum Stop {
    UserGone,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Relay {
    async fn run(mut self, hosts: Arc<Hosts>, mut node: Socket) {
        loop {
            let Err(mut stop) = self.serve(node).await;
            let mut attempts = RetryState::new(&hosts.options, Effect::Read);
            node = loop {
                let Stop::Failed(error) = stop else { return };
                if !attempts.wait_to_retry(Err(&error)).await {
                    return tracing::warn!(%error, "a subscription has ended");
                }
                match self.resubscribe(&hosts).await {
                    Ok(node) => break node,
                    Err(next) => stop = next,
                }
            };
            tracing::warn!("resubscribed; messages may have been missed");
        }
    }

    async fn serve(&mut self, mut node: Socket) -> Result<Infallible, Stop> {
        loop {
            if let Some(cmd) = self.pending.clone() {
                for reply in self.exchange(&mut node, cmd).await? {
                    self.forward(&reply).await?;
                }
                self.pending = None;
            }
            tokio::select! {
                frame = receive(&mut node) => self.forward(&frame?).await?,
                request = self.user.incoming.receive() => {
                    let request = request.map_err(|_| Stop::UserGone)?;
                    let bytes = encoded(&request);
                    self.pending = Some(Cmd::from_encoded(bytes, read::<List<Value>>(request)?.0.len()));
                }
            }
        }
    }

    async fn resubscribe(&mut self, hosts: &Arc<Hosts>) -> Result<Socket, Stop> {
        let mut node = hosts.connect().await?;
        let channels = Cmd::new("SUBSCRIBE").args(&self.channels);
        for cmd in [channels, Cmd::new("PSUBSCRIBE").args(&self.patterns)] {
            if cmd.count() > 1
                && let Some(Value::Error(text)) = self.exchange(&mut node, cmd).await?.pop()
            {
                return Err(Error::Server(text).into());
            }
        }
        Ok(node)
    }

    /// Sends a command and forwards messages until all its replies have arrived. These are returned
    /// together, so that a resent command is not confirmed twice.
    async fn exchange(&mut self, node: &mut Socket, cmd: Cmd) -> Result<Vec<Value>, Stop> {
        let expected = match (cmd.spec().map(|spec| spec.id), cmd.count() - 1) {
            (Some(Id::Unsubscribe), 0) => self.channels.len(),
            (Some(Id::PUnsubscribe), 0) => self.patterns.len(),
            (_, names) => names,
        };
        node.send(&[cmd]).await?;
        let mut replies = Vec::new();
        while replies.len() < expected.max(1) && !matches!(replies.last(), Some(Value::Error(_))) {
            let frame = receive(node).await?;
            match kind_and_name(&frame) {
                Some((b"message" | b"pmessage", _)) => self.forward(&frame).await?,
                _ => replies.push(frame),
            }
        }
        Ok(replies)
    }

    /// Passes a frame to the user, and records the change that it confirms.
    async fn forward(&mut self, frame: &Value) -> Result<(), Stop> {
        match kind_and_name(frame) {
            Some((b"subscribe", name)) => _ = self.channels.insert(name.to_vec()),
            Some((b"psubscribe", name)) => _ = self.patterns.insert(name.to_vec()),
            Some((b"unsubscribe", name)) => _ = self.channels.remove(name),
            Some((b"punsubscribe", name)) => _ = self.patterns.remove(name),
            _ => {}
        }
        write(&mut self.user.writer, &encoded(frame)[..]).await.map_err(|_| Stop::UserGone)
    }
}

/// Waits for the node's next frame. Cancel safe.
async fn receive(node: &mut Socket) -> Result<Value, Error> {
    tokio::select! {
        biased;
        frame = node.incoming.receive() => frame,
        error = wait_until_unresponsive(node.heartbeat.clone()) => Err(error),
    }
}

fn kind_and_name(frame: &Value) -> Option<(&[u8], &[u8])> {
    let (Value::Array(items) | Value::Push(items)) = frame else { return None };
    Some((items.first()?.as_bytes()?, items.get(1)?.as_bytes()?))
}
