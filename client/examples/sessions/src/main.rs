//! A web server that counts visits per session and in total: `sessions [URL [ADDRESS]]`.

use std::error::Error;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use cairn_client::{Client, Sessions};
use tokio::net::TcpListener;
use tower_sessions::cookie::time::Duration;
use tower_sessions::{Expiry, Session, SessionManagerLayer};

/// The URL of the cluster that `docker/cluster up` starts.
const CLUSTER: &str = "redis://127.0.0.1:6379,127.0.0.1:6380,127.0.0.1:6381";

async fn visit(State(client): State<Client>, session: Session) -> Result<String, StatusCode> {
    let yours = session.get::<u64>("visits").await.map_err(unavailable)?.unwrap_or(0) + 1;
    session.insert("visits", yours).await.map_err(unavailable)?;
    let all = client.incr("visits").await.map_err(unavailable)?;
    Ok(format!("{yours} of {all} visits are yours\n"))
}

async fn log_out(session: Session) -> Result<(), StatusCode> {
    session.flush().await.map_err(unavailable)
}

fn unavailable(error: impl Error) -> StatusCode {
    eprintln!("{error}");
    StatusCode::SERVICE_UNAVAILABLE
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let client = Client::connect(args.next().as_deref().unwrap_or(CLUSTER)).await?;
    let sessions = SessionManagerLayer::new(Sessions::new(client.clone(), "session:"))
        // This example serves plain HTTP. Remove the next line behind HTTPS.
        .with_secure(false)
        .with_expiry(Expiry::OnInactivity(Duration::hours(1)));
    let app = Router::new().route("/", get(visit)).route("/logout", post(log_out));
    let listener = TcpListener::bind(args.next().as_deref().unwrap_or("127.0.0.1:3000")).await?;
    println!("http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, app.layer(sessions).with_state(client)).await?)
}
