//! The Rust client applies each write exactly once, despite lost requests and replies.

use std::net::SocketAddr;
use std::sync::Arc;

use cairn_client::{Client, Cmd, Error, Script};
use cairn_tests::node::NodeOptions;
use cairn_tests::scratch::{Medium, Scratch};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Drop the connection before forwarding the next request.
    LoseRequest,
    /// Drop the connection before forwarding the next reply that contains this text.
    LoseReply(&'static str),
    /// The next handshake reports a time that starts with this digit.
    Time(u8),
}

/// A proxy in front of a node that injects one fault at a time.
#[derive(Clone)]
struct Proxy {
    address: SocketAddr,
    fault: Arc<Mutex<Option<Fault>>>,
}

impl Proxy {
    async fn start(node: SocketAddr) -> Self {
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

    async fn connect(&self, options: &str) -> Result<Client, Error> {
        Client::connect(format!("redis://{}?silence_timeout=0&{options}", self.address)).await
    }

    fn plan(&self, fault: Fault) {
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

#[tokio::test]
async fn a_write_whose_reply_is_lost_counts_once() -> Result<(), Error> {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let proxy = Proxy::start(node.address()).await;
    let client = proxy.connect("").await?.database(20);
    let incr = || client.pipeline().cmd(Cmd::new("INCR n"));

    proxy.plan(Fault::LoseRequest);
    assert_eq!(client.incr("n").await?, 1);
    proxy.plan(Fault::LoseReply(":2"));
    assert_eq!(client.incr("n").await?, 2);
    proxy.plan(Fault::LoseReply(":4"));
    let mixed = incr().cmd(Cmd::new("GET n")).cmd(Cmd::new("INCR n"));
    assert_eq!(mixed.query::<(i64, String, i64)>().await?, (3, "3".into(), 4));
    proxy.plan(Fault::LoseReply(":5"));
    assert_eq!(incr().query_atomically::<(i64,)>().await?, (5,));
    proxy.plan(Fault::LoseReply(":6"));
    let script = Script::new("return redis.call('INCR', KEYS[1])");
    assert_eq!(client.eval_script::<i64>(&script, ["n"], [""; 0]).await?, 6);
    for (fault, wanted) in [(Fault::LoseRequest, None), (Fault::LoseReply(":7"), Some((7,)))] {
        let watch = client.watching(["n"]).await?;
        proxy.plan(fault);
        assert_eq!(watch.commit::<(i64,)>(incr()).await?, wanted);
    }
    proxy.plan(Fault::LoseReply(":"));
    client.db_snapshot("only").await?;
    let mimic = "redis.call('INCR', KEYS[1]) return redis.error_reply('TOOLATE for a bid')";
    assert!(client.eval::<()>(mimic, ["n"], [""; 0]).await.is_err());

    let plain = proxy.connect("db=20&once=no").await?;
    proxy.plan(Fault::LoseReply(":9"));
    assert!(matches!(plain.incr("n").await, Err(Error::ConnectionLost(_))));
    assert_eq!(plain.incr("n").await?, 10);
    Ok(())
}

#[tokio::test]
async fn a_wrong_clock_fails_no_write() -> Result<(), Error> {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let proxy = Proxy::start(node.address()).await;
    for digit in *b"19" {
        proxy.plan(Fault::Time(digit));
        assert_eq!(proxy.connect("").await?.incr([digit]).await?, 1);
        proxy.plan(Fault::Time(digit));
        let client = proxy.connect("").await?;
        let incr = || client.pipeline().cmd(Cmd::new("INCR").arg([digit]));
        assert_eq!(incr().query_atomically::<(i64,)>().await?, (2,));
        proxy.plan(Fault::Time(digit));
        for wanted in [None, Some((3,))] {
            assert_eq!(client.watching([[digit]]).await?.commit::<(i64,)>(incr()).await?, wanted);
        }
    }
    Ok(())
}
