//! Streamable HTTP, without sessions: any process can answer any request.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::{Options, Tls};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ACCEPT, AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use ring::digest::{Digest, SHA256, digest};
use rmcp::transport::streamable_http_server::session::never::NeverSessionManager;
use rmcp::transport::{StreamableHttpServerConfig, StreamableHttpService};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::log::log;
use super::server::Server;
use crate::base::Outcome;

/// The environment variable that holds the bearer token of `cairn mcp --http`.
pub const TOKEN_VARIABLE: &str = "CAIRN_MCP_TOKEN";
const TOKEN_BYTES_MIN: usize = 16;
const CONNECTIONS_MAX: usize = 512;
/// Maximum request body size. Fits the largest file, even if JSON escapes every byte.
const BODY_BYTES_MAX: usize = 2 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const JSON: &str = "application/json";
const EVENT_STREAM: &str = "text/event-stream";

type HttpResponse = Response<BoxBody<Bytes, Infallible>>;

struct Endpoint {
    service: StreamableHttpService<Server, NeverSessionManager>,
    /// Digest of the bearer token. Comparing digests prevents timing attacks on the token.
    token: Option<Digest>,
}

/// Where to listen, and who may call.
pub struct Access {
    address: SocketAddr,
    token: Option<Digest>,
}

impl Access {
    /// Requires a token unless every caller could also reach the database directly.
    pub fn new(address: SocketAddr, token_file: Option<&Path>, db: &Options) -> Outcome<Access> {
        let token = token(token_file)?;
        let is_protected = db.password.is_some()
            || db.tls.as_ref().is_some_and(Tls::has_identity)
            || db.other_addresses.iter().chain([&db.address]).any(|it| it.starts_with('/'));
        let risk = match token {
            None if !address.ip().is_loopback() => format!("other machines can reach {address}"),
            None if is_protected => format!(
                "any local user can reach {address}, and would get the access that the database's \
                 password, client certificate or socket permissions restrict"
            ),
            _ => return Ok(Access { address, token }),
        };
        Err(format!("{risk}: give --token-file, or set {TOKEN_VARIABLE}").into())
    }
}

pub async fn serve(server: Server, Access { address, token }: Access) -> Outcome {
    let endpoint = Arc::new(Endpoint::new(server, address, token));
    let listener = TcpListener::bind(address).await;
    let listener = listener
        .map_err(|why| format!("cannot listen on {address}: {why}; give --http another address"))?;
    log(&format!("serving http://{}/mcp", listener.local_addr()?));
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let (permit, endpoint) = (permits.clone().acquire_owned().await?, endpoint.clone());
        let Ok((stream, _)) = listener.accept().await else {
            // The process may be out of descriptors.
            sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };
        tokio::spawn(async move {
            let service = service_fn(|request| timeout(REQUEST_TIMEOUT, endpoint.answer(request)));
            // With a timer, hyper closes a connection that sends no request for 30 s.
            let mut http = http1::Builder::new();
            let _ =
                http.timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service).await;
            drop(permit);
        });
    }
}

impl Endpoint {
    fn new(server: Server, address: SocketAddr, token: Option<Digest>) -> Endpoint {
        let mut config = StreamableHttpServerConfig::default()
            .with_legacy_session_mode(false)
            .with_json_response(true)
            .with_max_request_body_bytes(BODY_BYTES_MAX)
            .enforce_origin_validation();
        if token.is_some() {
            // The token already defeats DNS rebinding, and a proxy may forward any Host header.
            config = config.disable_allowed_hosts();
        } else {
            config.allowed_hosts.push(address.ip().to_string());
        }
        let service =
            StreamableHttpService::new(move || Ok(server.clone()), Arc::default(), config);
        Endpoint { service, token }
    }

    async fn answer(&self, mut request: Request<Incoming>) -> HttpResponse {
        if request.uri().path().trim_end_matches('/') != "/mcp" {
            return error_response(StatusCode::NOT_FOUND, "the server is at /mcp\n");
        }
        if self
            .token
            .is_some_and(|own| bearer(&request).is_none_or(|it| it.as_ref() != own.as_ref()))
        {
            return error_response(
                StatusCode::UNAUTHORIZED,
                "send the header Authorization: Bearer TOKEN\n",
            );
        }
        let wants_events = accepts(&request, &[EVENT_STREAM])
            && !accepts(&request, &[JSON, "application/*", "*/*"]);
        // The protocol requires clients to list both types, but many do not.
        let both = HeaderValue::from_static("application/json, text/event-stream");
        request.headers_mut().insert(ACCEPT, both);
        let response = self.service.handle(request).await;
        let is_json = response.headers().get(CONTENT_TYPE).is_some_and(|it| it == JSON);
        if wants_events && is_json && response.status().is_success() {
            return into_event(response).await;
        }
        response
    }
}

/// Whether the `Accept` header lists one of `types` with a weight above zero.
fn accepts(request: &Request<Incoming>, types: &[&str]) -> bool {
    let values = request.headers().get_all(ACCEPT).iter().filter_map(|it| it.to_str().ok());
    values.flat_map(|it| it.split(',')).map(str::to_ascii_lowercase).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().is_some_and(|it| types.contains(&it))
            && parts.find_map(|it| it.strip_prefix("q=")?.parse().ok()) != Some(0.0)
    })
}

/// Wraps a single-line JSON response in a server-sent event.
async fn into_event(response: HttpResponse) -> HttpResponse {
    let (mut head, body) = response.into_parts();
    let Ok(json) = body.collect().await;
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    let event = [b"event: message\ndata: ", &json.to_bytes()[..], b"\n\n"].concat();
    Response::from_parts(head, Full::from(event).boxed())
}

fn bearer(request: &Request<Incoming>) -> Option<Digest> {
    let (scheme, token) = request.headers().get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| digest(&SHA256, token.trim().as_bytes()))
}

fn error_response(status: StatusCode, why: &'static str) -> HttpResponse {
    let mut answer = Response::builder().status(status).header(CONNECTION, "close");
    if status == StatusCode::UNAUTHORIZED {
        answer = answer.header(WWW_AUTHENTICATE, "Bearer");
    }
    answer.body(Full::from(why).boxed()).expect("constant headers")
}

fn token(file: Option<&Path>) -> Outcome<Option<Digest>> {
    let bytes = match (file, std::env::var_os(TOKEN_VARIABLE)) {
        (Some(file), _) => {
            std::fs::read(file).map_err(|why| format!("cannot read {}: {why}", file.display()))?
        }
        (None, Some(text)) => text.into_encoded_bytes(),
        (None, None) => return Ok(None),
    };
    let token = bytes.trim_ascii();
    if token.len() < TOKEN_BYTES_MIN || !token.iter().all(u8::is_ascii_graphic) {
        let advice = "`openssl rand -hex 32` makes one";
        return Err(format!(
            "a token needs at least {TOKEN_BYTES_MIN} visible ASCII characters: {advice}"
        )
        .into());
    }
    Ok(Some(digest(&SHA256, token)))
}
