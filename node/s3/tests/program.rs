//! Runs the program against a scripted HTTP server. The end-to-end tests use real S3 servers, and
//! rely on this file to make Cargo build the program.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use cairn_protocol::s3::{Entry, Reply, Request, read_greeting};

const SECRET: &str = "very-secret";

/// Starts a server that sends these responses and then closes its port. Returns its URL.
fn server(responses: Vec<(u16, String)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for (status, body) in responses {
            let (mut socket, _) = listener.accept().unwrap();
            BufReader::new(&socket).lines().map_while(Result::ok).find(String::is_empty);
            let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
            let _ = write!(socket, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}");
        }
    });
    url
}

/// Returns the program's last reply to `input`.
fn run(endpoint: &str, key: &str, input: &[u8]) -> Reply {
    let (stdin, mut writer) = std::io::pipe().unwrap();
    writer.write_all(input).unwrap();
    drop(writer);
    let output = Command::new(env!("CARGO_BIN_EXE_cairn-s3"))
        .arg("s3://bucket/prefix/")
        .env_clear()
        // Even a faulty program must not leave this machine.
        .envs([("AWS_ENDPOINT_URL", endpoint), ("AWS_METADATA_ENDPOINT", endpoint)])
        .envs([("AWS_ACCESS_KEY_ID", key), ("AWS_SECRET_ACCESS_KEY", key)])
        // Plain HTTP must work without CA certificates.
        .env("SSL_CERT_FILE", "/dev/null")
        .stdin(stdin)
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(output.status.success());
    let mut replies = &output.stdout[..];
    assert!(read_greeting(&mut replies).unwrap());
    std::iter::from_fn(|| Reply::read(&mut replies).ok()).last().unwrap()
}

fn encode(request: Request<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.write(&mut bytes).unwrap();
    bytes
}

fn get(responses: Vec<(u16, String)>) -> Reply {
    run(&server(responses), SECRET, &encode(Request::Get { name: "a".into(), bytes_max: 5 }))
}

fn error(status: u16, code: &str) -> (u16, String) {
    (status, format!("<Error><Code>{code}</Code>\n<Message>{SECRET}</Message></Error>"))
}

#[track_caller]
fn assert_fails(reply: Reply, text: &str) {
    let Reply::Failed(why) = reply else { panic!("{reply:?}") };
    assert!(why.contains(text) && why.contains("s3://bucket/prefix/"), "{why}");
    assert!(!why.contains(SECRET) && !why.contains('\n'), "{why}");
}

#[test]
fn a_brief_failure_is_retried() {
    let reply = get(vec![error(503, "SlowDown"), (200, "hello".into())]);
    assert_eq!(reply, Reply::Object(b"hello".into()));
}

#[test]
fn errors_are_not_mistaken_for_a_missing_object() {
    assert_eq!(get(vec![error(404, "NoSuchKey")]), Reply::Missing);
    assert_fails(get(vec![error(404, "NoSuchBucket")]), "no such bucket");
    assert_fails(get(vec![(404, "a proxy's page".into())]), "HTTP 404");
    assert_fails(get(vec![error(403, "AccessDenied")]), "access denied");
    assert_fails(get(vec![(200, "too large".into())]), "exceeds 5 bytes");
}

#[test]
fn a_listing_is_relative_sorted_and_after_the_offset() {
    let fields = "<Size>7</Size><LastModified>1970-01-01T00:00:02Z</LastModified>";
    let objects =
        [3, 1, 2].map(|n| format!("<Contents><Key>prefix/d/{n}</Key>{fields}</Contents>"));
    let body = format!("<ListBucketResult>{}</ListBucketResult>", objects.concat());
    let list = encode(Request::List { dir: "d/".into(), after: "d/1".into() });
    let entry = |name: &str| Entry { name: name.into(), bytes: 7, modified_ms: 2000 };
    let expected = Reply::Entries(vec![entry("d/2"), entry("d/3")]);
    assert_eq!(run(&server(vec![(200, body)]), SECRET, &list), expected);
}

#[test]
fn a_truncated_object_is_not_uploaded() {
    let endpoint = server(vec![error(403, "AccessDenied")]);
    let put = encode(Request::Put { name: "a".into(), bytes: b"hello".into() });
    // The only reply is the one at startup.
    assert_eq!(run(&endpoint, SECRET, &put[..put.len() - 1]), Reply::Done);
}

#[test]
fn an_endpoint_without_keys_fails_at_startup() {
    assert_fails(run(&server(vec![error(403, "")]), "", b""), "no credentials");
}
