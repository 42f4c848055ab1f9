//! The HTTP port: the console, the metrics and the probes. Nothing can be changed through it.
//!
//! | path | answers |
//! |---|---|
//! | `/` | the console: a page that asks `/api/status` every two seconds |
//! | `/metrics` | what Prometheus collects |
//! | `/health` | 200 while the node runs |
//! | `/ready` | 200 while it should be sent clients, else 503: the judgement of [`readiness`] |
//! | `/api/status` | the console's own: it changes with the page |
//!
//! [`derived_port`] says where it listens, [`serve`] bounds what a caller may take up, [`guard`] who gets in;
//! [`report`] and [`problems`] are this node in words, [`cluster`] gathers those of all, [`history`] keeps
//! what the plots show, [`holders`] finds what the memory is full of, [`prometheus`] names the metrics.

mod cluster;
mod guard;
mod heaviest;
pub mod history;
pub mod holders;
mod page;
pub mod problems;
mod prometheus;
mod report;
mod serve;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body, Incoming};
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName,
    HeaderValue, REFERRER_POLICY, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use hyper::{Request, Response, StatusCode};
use serde_json::Value;
use tokio::sync::Mutex;

pub use serve::HttpThread;

use super::Shared;
use super::acl::user::User;
use super::clients::registry::Names;
use super::stats::info::{self, Snapshot};
use super::stats::readiness;
use crate::ops::metrics::{Counter, Shard as Stats};
use crate::ops::{clock, host};
use guard::{Caller, Refusal};
use page::Page;

/// For so long the answer to one page does for others: each asks all nodes.
const STATUS_FOR: Duration = Duration::from_secs(1);

const TEXT: &str = "text/plain; charset=utf-8";

/// How this node is, for other nodes' consoles; None once it is gone.
pub fn report(shared: &Weak<Shared>) -> Option<Bytes> {
    shared.upgrade().map(|shared| report::report(&shared).to_string().into())
}

/// All that this node says of itself.
fn look(shared: &Shared) -> Snapshot {
    info::gather(shared, &Names::default())
}

/// What is answered, and to whom.
struct Site {
    shared: Arc<Shared>,
    /// Of this thread.
    stats: Arc<Stats>,
    page: Page,
    hostname: String,
    /// How the cluster was when a page asked last, and since when that is there.
    status: Mutex<Option<(Instant, Value)>>,
}

impl Site {
    fn new(shared: Arc<Shared>) -> Site {
        let stats = shared.metrics.shard();
        let status = Mutex::default();
        Site { shared, stats, page: Page::new(), hostname: host::name(), status }
    }

    /// Answers one request, whose body nobody reads.
    async fn answer(&self, request: Request<Incoming>, peer: SocketAddr) -> Response<Full<Bytes>> {
        let path = request.uri().path();
        let caller = Caller {
            method: request.method(),
            authority: request.uri().authority().map(|authority| authority.as_str()),
            headers: request.headers(),
            peer,
            is_probe: matches!(path, "/health" | "/ready"),
        };
        let settings = self.shared.config.get();
        let mut response = match guard::check(caller, &self.shared.acl, &settings, &self.hostname) {
            Ok(user) => self.route(path, user.as_deref()).await,
            Err(refusal) => self.refuse(&refusal).await,
        };
        if !request.body().is_end_stream() {
            // What it sends would be taken for the next request.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Shows what `user` may know.
    async fn route(&self, path: &str, user: Option<&User>) -> Response<Full<Bytes>> {
        match path {
            "/" => {
                let mut response =
                    answer(StatusCode::OK, "text/html; charset=utf-8", self.page.html());
                response.headers_mut().insert(CONTENT_SECURITY_POLICY, self.page.policy());
                response
            }
            "/metrics" => {
                let mut seen = look(&self.shared);
                seen.totals = self.shared.metrics.totals_since_start();
                answer(StatusCode::OK, prometheus::CONTENT_TYPE, prometheus::render(seen))
            }
            "/api/status" => {
                let mut status = self.status().await;
                let may = |command| user.is_some_and(|user| guard::may(user, command));
                cluster::withhold(&mut status, may, user.is_some_and(guard::may_see_keys));
                answer(StatusCode::OK, "application/json", status.to_string())
            }
            "/health" => answer(StatusCode::OK, TEXT, "ok\n"),
            // Why not is told by the console, to those who may know.
            "/ready" => match readiness::why_not_ready(&self.shared, &self.stats).await {
                None => answer(StatusCode::OK, TEXT, "ready\n"),
                Some(_) => answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, "not ready\n"),
            },
            _ => {
                let text = "There are /, /metrics, /health and /ready.\n";
                answer(StatusCode::NOT_FOUND, TEXT, text)
            }
        }
    }

    /// How the cluster is. Pages that ask at the same time share one answer.
    async fn status(&self) -> Value {
        let mut last = self.status.lock().await;
        match &*last {
            Some((at, status)) if at.elapsed() < STATUS_FOR => status.clone(),
            _ => {
                let status = cluster::status(&self.shared).await;
                *last = Some((clock::now(), status.clone()));
                status
            }
        }
    }

    async fn refuse(&self, refusal: &Refusal) -> Response<Full<Bytes>> {
        if *refusal == (Refusal::Password { was_given: true }) {
            self.stats.count(Counter::acl_access_denied_auth, 1);
            tokio::time::sleep(guard::WRONG_PASSWORD).await;
        }
        let mut response = answer(refusal.status(), TEXT, refusal.text() + "\n");
        let headers = response.headers_mut();
        match refusal {
            Refusal::Method => {
                headers.insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            }
            Refusal::Password { .. } => {
                let asks = HeaderValue::from_static("Basic realm=\"cairn\", charset=\"UTF-8\"");
                headers.insert(WWW_AUTHENTICATE, asks);
            }
            _ => {}
        }
        response
    }
}

/// An answer that nobody keeps, frames, guesses the type of, or reads from another site.
fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let same_origin = HeaderName::from_static("cross-origin-resource-policy");
    let headers = [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, "default-src 'none'; frame-ancestors 'none'"),
        (X_FRAME_OPTIONS, "DENY"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (same_origin, "same-origin"),
    ];
    for (name, value) in headers {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
