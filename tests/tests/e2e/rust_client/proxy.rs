//! A proxy that loses requests and replies. `client/tests/cairn` uses it too.

use std::net::SocketAddr;
use std::sync::Arc;

use cairn_client::{Client, Error};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Drop the connection before forwarding the next request.
    LoseRequest,
    /// Drop the connection before forwarding the next reply that contains this text.
    LoseReply(&'static str),
    /// The next handshake reports a time that starts with this digit.
    Time(u8),
}

/// A proxy in front of a node that injects one fault at a time.
#[derive(Clone)]
pub struct Proxy {
    pub address: SocketAddr,
    fault: Arc<Mutex<Option<Fault>>>,
}

impl Proxy {
    pub async fn start(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let proxy = Self { address: listener.local_addr().expect("bound"), fault: Arc::default() };
        let own = proxy.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(own.clone().forward(client, node));
            }
        });
        proxy
    }

    pub async fn connect(&self, options: &str) -> Result<Client, Error> {
        Client::connect(format!("redis://{}?silence_timeout=0&{options}", self.address)).await
    }

    pub fn plan(&self, fault: Fault) {
        assert!(
            self.fault.lock().replace(fault).is_none(),
            "the fault before {fault:?} never came"
        );
    }

    async fn forward(self, mut client: TcpStream, node: SocketAddr) -> Option<()> {
        let mut node = TcpStream::connect(node).await.ok()?;
        let (mut up, mut down) = ([0; 4096], [0; 4096]);
        loop {
            let (is_request, bytes, to) = tokio::select! {
                len = client.read(&mut up) => (true, &mut up[..len.ok()?], &mut node),
                len = node.read(&mut down) => (false, &mut down[..len.ok()?], &mut client),
            };
            if bytes.is_empty() || self.cuts(is_request, bytes) {
                return None;
            }
            to.write_all(bytes).await.ok()?;
        }
    }

    fn cuts(&self, is_request: bool, bytes: &mut [u8]) -> bool {
        let fault = self.fault.lock().take_if(|fault| match fault {
            Fault::LoseRequest => is_request,
            Fault::LoseReply(text) => !is_request && String::from_utf8_lossy(bytes).contains(*text),
            Fault::Time(_) => !is_request && matches!(bytes.last_chunk::<19>(), Some([b':', ..])),
        });
        let Some(Fault::Time(digit)) = fault else { return fault.is_some() };
        let len = bytes.len();
        bytes[len - 18..][..2].copy_from_slice(&[digit, b'0']);
        false
    }
}
