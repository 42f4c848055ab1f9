//! Client tests against a scripted mock server.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client::{Action, Client, Cmd, Error, Event, Options, Value};
use cairn_protocol::resp::{Frames, Limits, RequestDecoder};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Maps a request (lowercased, joined by spaces) to its reply; `None` closes the connection.
type Script = Arc<dyn Fn(&str) -> Option<Vec<u8>> + Send + Sync>;

/// The mock supports CAIRN.ONCE only if its script replies with this time.
const TIME: &[u8] = b":1000000\r\n";
const UNKNOWN: &[u8] = b"-ERR unknown command\r\n";

/// Starts a server; returns its address and a count of the connections it has seen.
async fn serve(
    script: impl Fn(&str) -> Option<Vec<u8>> + Send + Sync + 'static,
) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (script, seen): (Script, _) = (Arc::new(script), Arc::new(AtomicUsize::new(0)));
    let count = seen.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(serve_connection(stream, script.clone()));
        }
    });
    (address, seen)
}

async fn serve_connection(mut stream: TcpStream, script: Script) -> Option<()> {
    let mut decoder = RequestDecoder::new(Limits::AUTHENTICATED);
    let (mut buf, mut frames) = (Vec::new(), Frames::new());
    loop {
        if stream.read_buf(&mut buf).await.ok()? == 0 {
            return None;
        }
        frames.clear();
        let consumed = decoder.decode(&buf, &mut frames, usize::MAX).ok()?;
        for i in 0..frames.len() {
            let words: Vec<_> = frames.argv(i, &buf).iter().map(String::from_utf8_lossy).collect();
            let request = words.join(" ").to_lowercase();
            let reply = match request.as_str() {
                r if r.starts_with("hello") => script(r).or(Some(b"%0\r\n".to_vec())),
                r if r.starts_with("client setinfo") => Some(b"+OK\r\n".to_vec()),
                r @ "cairn.once" => {
                    script(r).filter(|time| time == TIME).or(Some(UNKNOWN.to_vec()))
                }
                r => script(r),
            };
            stream.write_all(&reply?).await.ok()?;
        }
        buf.drain(..consumed);
    }
}

#[tokio::test]
async fn many_tasks_share_a_connection_and_get_their_own_replies() {
    let (address, seen) = serve(|request| {
        let word = request.strip_prefix("echo ")?;
        Some(format!("${}\r\n{word}\r\n", word.len()).into_bytes())
    })
    .await;
    // More callers than queue capacity, so some must wait.
    let client = Client::open(Options::new(address).queue_capacity(8)).await.unwrap();
    let tasks: Vec<_> = (0..100)
        .map(|i| {
            let client = client.clone();
            tokio::spawn(async move {
                let word = format!("word-{i}");
                let got: String = client.call(Cmd::new("ECHO").arg(&word)).await.unwrap();
                assert_eq!(got, word);
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(seen.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_pipeline_answers_each_request() {
    let (address, _) = serve(|request| {
        Some(match request {
            "bad" => b"-ERR no\r\n".to_vec(),
            _ => b":1\r\n>1\r\n+noise\r\n".to_vec(),
        })
    })
    .await;
    // A pipeline larger than the queue must not deadlock.
    let client = Client::open(Options::new(address).queue_capacity(2)).await.unwrap();
    let pipeline = client.pipeline().cmd(Cmd::new("A")).cmd(Cmd::new("BAD")).cmd(Cmd::new("C"));
    assert_eq!(pipeline.len(), 3);
    let replies = pipeline.execute().await.unwrap();
    assert!(matches!(replies[0], Ok(Value::Int(1))));
    assert!(matches!(&replies[1], Err(Error::Server(text)) if text == "ERR no"));
    assert!(matches!(replies[2], Ok(Value::Int(1))));
    assert!(client.pipeline().execute().await.unwrap().is_empty());
}

#[tokio::test]
async fn falls_back_to_resp2() {
    let (address, _) = serve(|request| {
        Some(match request {
            r if r.starts_with("hello") => b"-ERR unknown command 'hello'\r\n".to_vec(),
            "auth secret" | "client setname me" | "select 3" => b"+OK\r\n".to_vec(),
            "get k" => b"$-1\r\n".to_vec(),
            other => format!("-ERR unexpected {other}\r\n").into_bytes(),
        })
    })
    .await;
    let options = Options::new(address).password("secret").name("me").database(3);
    let client = Client::open(options).await.unwrap();
    assert_eq!(client.get("k").await.unwrap(), None);
}

#[tokio::test]
async fn a_wrong_password_fails_on_connect() {
    let (address, _) = serve(|request| {
        assert_eq!(request, "hello 3 auth default wrong");
        Some(b"-WRONGPASS invalid username-password pair or user is disabled.\r\n".to_vec())
    })
    .await;
    let error = Client::open(Options::new(address).password("wrong")).await.unwrap_err();
    assert_eq!(error.code(), Some("WRONGPASS"));
    assert_eq!(error.action(), Action::GiveUp);
}

#[tokio::test]
async fn a_lost_connection_fails_what_was_sent_and_is_replaced() {
    let (address, seen) = serve(|request| match request {
        "die" => None,
        _ => Some(b"+PONG\r\n".to_vec()),
    })
    .await;
    let client = Client::connect(address).await.unwrap();
    client.ping().await.unwrap();
    let error = client.call::<Value>(Cmd::new("DIE")).await.unwrap_err();
    assert!(matches!(error, Error::ConnectionLost(_)), "{error}");
    assert_eq!(error.action(), Action::GiveUp, "it may have been executed");
    client.ping().await.unwrap();
    assert_eq!(seen.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn late_replies_do_not_answer_later_requests() {
    let (address, _) = serve(|request| {
        if request == "slow" {
            std::thread::sleep(Duration::from_millis(150));
            return Some(b"+slow\r\n".to_vec());
        }
        Some(b"+fast\r\n".to_vec())
    })
    .await;
    let options = Options::new(address).reply_timeout(Duration::from_millis(50));
    let client = Client::open(options).await.unwrap();
    let slow = client.call::<String>(Cmd::new("SLOW")).await;
    assert!(matches!(slow, Err(Error::Timeout)), "{slow:?}");
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(client.call::<String>(Cmd::new("FAST")).await.unwrap(), "fast");
}

#[tokio::test]
async fn a_protocol_error_closes_the_connection() {
    let (address, _) = serve(|request| match request {
        "nonsense" => Some(b"?!\r\n".to_vec()),
        "twice" => Some(b"+a\r\n+b\r\n".to_vec()),
        _ => Some(b"+PONG\r\n".to_vec()),
    })
    .await;
    let client = Client::connect(address).await.unwrap();
    let error = client.call::<Value>(Cmd::new("NONSENSE")).await.unwrap_err();
    assert!(matches!(error, Error::Protocol(_)), "{error}");
    client.ping().await.unwrap();
    // After an unsolicited reply, the connection cannot be trusted.
    client.call::<Value>(Cmd::new("TWICE")).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    client.ping().await.unwrap();
}

#[tokio::test]
async fn a_connect_error_includes_the_address() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let error = Client::connect(&address).await.unwrap_err();
    assert!(error.to_string().contains(&address), "{error}");
    assert_eq!(error.action(), Action::Refresh);
}

#[tokio::test]
async fn connecting_to_an_unresponsive_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = Options::new(listener.local_addr().unwrap().to_string());
    options.connect_timeout = Duration::from_millis(50);
    let error = Client::open(options).await.unwrap_err();
    assert!(matches!(error, Error::Connect { .. }), "{error}");
}

#[tokio::test]
async fn a_dropped_client_closes_its_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut buf = vec![0; 1024];
        assert_ne!(stream.read(&mut buf).await.unwrap(), 0);
        stream.write_all(b"%0\r\n+OK\r\n+OK\r\n").await.unwrap();
        while stream.read(&mut buf).await.unwrap() > 0 {}
    });
    drop(Client::connect(address).await);
    tokio::time::timeout(Duration::from_secs(5), server).await.unwrap().unwrap();
}

#[tokio::test]
async fn old_servers_publish_in_resp2() {
    let (address, _) = serve(|request| {
        Some(match request {
            "subscribe a b" => {
                let confirm = |name| format!("*3\r\n$9\r\nsubscribe\r\n$1\r\n{name}\r\n:1\r\n");
                let early = "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$5\r\nearly\r\n";
                format!("{}{early}{}", confirm("a"), confirm("b")).into_bytes()
            }
            _ => b"-ERR unknown command\r\n".to_vec(),
        })
    })
    .await;
    let client = Client::connect(address).await.unwrap();
    let mut subscription = client.subscribe(["a", "b"]).await.unwrap();
    let event = subscription.next().await.unwrap().unwrap();
    assert!(matches!(event, Event::Message(message) if message.payload == b"early"));
}

/// When servers share an address, the same client id means a different client on each.
#[tokio::test]
async fn client_unblock_is_sent_only_to_the_same_server() {
    for servers in [1, 2] {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = requests.clone();
        let (address, _) = serve(move |request| {
            let mut seen = seen.lock().unwrap();
            seen.push(request.to_owned());
            let asked = seen.iter().filter(|request| *request == "info server").count();
            Some(match request {
                "client id" => b":7\r\n".to_vec(),
                "info server" => {
                    let text = format!("run_id:{}\r\n", asked % servers);
                    format!("${}\r\n{text}\r\n", text.len()).into_bytes()
                }
                "client unblock 7" => b":1\r\n".to_vec(),
                // Blocks: no reply.
                "blpop k 0.000" => Vec::new(),
                _ => b"+PONG\r\n".to_vec(),
            })
        })
        .await;
        let client = Client::connect(address).await.unwrap();
        let has_come = async |wanted: &str, times: usize| {
            let count = || requests.lock().unwrap().iter().filter(|r| *r == wanted).count();
            while count() < times {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waiting = tokio::spawn({
            let client = client.clone();
            async move { client.blpop(["k"], None).await }
        });
        has_come("blpop k 0.000", 1).await;
        waiting.abort();
        has_come("info server", 2).await;
        if servers == 1 {
            has_come("client unblock 7", 1).await;
        } else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert!(!requests.lock().unwrap().contains(&"client unblock 7".to_owned()));
        }
    }
}

#[tokio::test]
async fn no_password_is_printed() {
    let (address, _) = serve(|_| None).await;
    let url = format!("redis://me:secret@{address}");
    let client = Client::connect(&url).await.unwrap();
    let auth = Cmd::new("AUTH secret");
    let mistake = Client::open(Options::new(url)).await;
    let text = format!("{client:?} {auth:?} {:?} {mistake:?}", client.pipeline().cmd(auth.clone()));
    assert!(!text.contains("secret") && !text.contains("115, 101, 99"), "{text}");
}

#[tokio::test]
async fn requests_are_retried_only_if_enabled_and_safe() {
    let refusal = Some("-TRYAGAIN later\r\n");
    let rows = [
        ("redis://", "GET k", None, true),
        ("redis://", "INCR k", None, false),
        ("redis://", "INCR k", refusal, true),
        ("redis://", "EVAL s 0", refusal, false),
        ("", "GET k", None, false),
        ("", "INCR k", refusal, false),
    ];
    for (scheme, cmd, first_reply, is_repeated) in rows {
        let seen = AtomicUsize::new(0);
        let (address, _) = serve(move |request| {
            let fails =
                request.eq_ignore_ascii_case(cmd) && seen.fetch_add(1, Ordering::SeqCst) == 0;
            if fails { first_reply.map(Vec::from) } else { Some(b":1\r\n".to_vec()) }
        })
        .await;
        let client = Client::connect(format!("{scheme}{address}")).await.unwrap();
        assert_eq!(client.call::<i64>(Cmd::new(cmd)).await.is_ok(), is_repeated, "{scheme} {cmd}");
    }
}

#[tokio::test]
async fn retries_end_with_the_last_error() {
    let (address, _) = serve(|request| (request == "get k").then(|| b"-BUSY\r\n".to_vec())).await;
    let client = Client::connect(format!("redis://{address}?retry_for=0.05")).await.unwrap();
    assert_eq!(client.get("k").await.unwrap_err().code(), Some("BUSY"));
}

#[tokio::test]
#[ignore = "slow"]
async fn short_timeouts_do_not_prevent_failover() {
    let hellos = AtomicUsize::new(0);
    let (first, _) = serve(move |request| {
        (request == "hello 3" && hellos.fetch_add(1, Ordering::SeqCst) > 0).then(Vec::new)
    })
    .await;
    let (second, _) = serve(|_| Some(b"+PONG\r\n".to_vec())).await;
    let mut options = Options::new(first).or_at(second);
    options.connect_timeout = Duration::from_secs(1);
    let client = Client::open(options).await.unwrap();
    for _ in 0..1000 {
        if let Ok(Ok(())) = tokio::time::timeout(Duration::from_millis(20), client.ping()).await {
            return;
        }
    }
    panic!("the second host was never reached");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_write_in_doubt_keeps_its_stamp_and_is_never_reported_as_refused() {
    // Each row has the commands, the server's replies in order (`cut` disconnects), the expected
    // stamps (equal letters mean the same stamp, `-` means none), and the expected outcome.
    let rows = [
        ("INCR k", "cut,cut,-TRYAGAIN,-NOONCE,:1", "aaaaa", "Int(1)"),
        ("INCR k", "cut,-WRONGTYPE", "aa", "WRONGTYPE"),
        ("INCR k", "cut,-TOOLATE", "aa", "ConnectionLost"),
        ("INCR k", "cut,-NOREPLY", "aa", "ConnectionLost"),
        ("INCR k", "cut,-OOM", "aa", "ConnectionLost"),
        ("INCR k", "-TRYAGAIN,:1", "ab", "Int(1)"),
        ("INCR k", "-NOONCE,cut", "a-", "ConnectionLost"),
        ("INCR k", "-TOOLATE any text [STALESTAMP],cut", "a-", "ConnectionLost"),
        ("INCR k", "-TOOLATE for a bid", "a", "TOOLATE"),
        ("EVAL s 1 k", "-TRYAGAIN,:1", "aa", "Int(1)"),
        ("INCR k,INCR k", ":1,-TRYAGAIN,:1,:2", "abab", "Int(2)"),
        ("INCR k,INCR k", "-TRYAGAIN,:1", "ab", "TRYAGAIN"),
        ("INCR k,INCR k", ":1,-NOONCE", "ab", "NOONCE"),
        ("PUBLISH c k", "cut", "-", "ConnectionLost"),
    ];
    for (cmds, replies, wanted_stamps, wanted) in rows {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = requests.clone();
        let (address, _) = serve(move |request| {
            if !request.ends_with(" k") {
                return Some(TIME.to_vec());
            }
            let mut seen = seen.lock().unwrap();
            let reply = replies.split(',').nth(seen.len()).unwrap_or("-ERR one too many");
            seen.push(request.to_owned());
            (reply != "cut").then(|| format!("{reply}\r\n").into_bytes())
        })
        .await;
        let client = Client::connect(format!("redis://{address}")).await.unwrap();
        let all = cmds.split(',').fold(client.pipeline(), |all, cmd| all.cmd(Cmd::new(cmd)));
        let outcome = format!("{:?}", all.execute().await);
        assert!(outcome.contains(wanted), "{replies}: {outcome}");
        let requests = requests.lock().unwrap();
        let letter = |request: &String| {
            let first =
                requests.iter().position(|it| it == request && it.starts_with("cairn.once"));
            first.map_or('-', |at| char::from(b'a' + at as u8))
        };
        assert_eq!(requests.iter().map(letter).collect::<String>(), wanted_stamps, "{replies}");
    }
}

#[tokio::test]
async fn a_write_stays_in_doubt_if_retries_fail_or_once_is_unsupported() {
    for is_offered_again in [true, false] {
        let writes = AtomicUsize::new(0);
        let (address, _) = serve(move |request| {
            if !request.ends_with("incr k") {
                return (is_offered_again || writes.load(Ordering::SeqCst) == 0)
                    .then(|| TIME.into());
            }
            let refusal = if is_offered_again { b"-BUSY\r\n" } else { UNKNOWN };
            (writes.fetch_add(1, Ordering::SeqCst) > 0).then(|| refusal.into())
        })
        .await;
        let client = Client::connect(format!("redis://{address}?retry_for=0.1")).await.unwrap();
        assert!(matches!(client.incr("k").await, Err(Error::ConnectionLost(_))));
    }
}
