//! Utilities shared by all commands.

pub mod address;
pub mod json;
pub mod program_name;
pub mod terminal;

use cairn_client::{Client, Cmd, Error, List};
use cairn_protocol::database_name::{DatabaseName, NAME_RULE};
use ring::rand::{SystemRandom, generate};
#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

/// Errors are untyped, since they are only displayed, to a user or an agent.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Validates a database argument. The server's error would only say that it is not an integer.
pub fn database(text: &str) -> Result<String, String> {
    if text.parse().is_ok_and(cairn_protocol::database::exists)
        || DatabaseName::parse(text.as_bytes()).is_some()
    {
        return Ok(text.to_owned());
    }
    Err(format!(
        "give a number, a name or DATABASE/BRANCH. A name is {NAME_RULE}. A database's name needs \
         letters, so write a numeric ID as id:12345678901"
    ))
}

/// Returns an id of 16 random hex digits. Ids are random because a counter would produce the same
/// id in two branches of a database.
pub fn random_id() -> Outcome<String> {
    let bytes = generate::<[u8; 8]>(&SystemRandom::new());
    Ok(hex::encode(bytes.map_err(|_| "cannot get random numbers from the system")?.expose()))
}

/// Waits for Ctrl-C.
#[cfg(not(unix))]
pub async fn interrupted() -> Outcome {
    Ok(tokio::signal::ctrl_c().await?)
}

/// Waits for SIGINT or SIGTERM.
#[cfg(unix)]
pub async fn interrupted() -> Outcome {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        outcome = tokio::signal::ctrl_c() => Ok(outcome?),
        _ = terminate.recv() => Ok(()),
    }
}

/// Calls `take` with each key that has `prefix` and `key_type`, possibly more than once.
pub async fn scan_keys(
    client: &Client,
    prefix: &str,
    key_type: Option<&str>,
    mut take: impl FnMut(&str),
) -> Result<(), Error> {
    let pattern: String = prefix.chars().flat_map(|it| ['\\', it]).chain(['*']).collect();
    let mut cursor = "0".to_owned();
    loop {
        let scan = Cmd::new("SCAN").args([&cursor, "MATCH", &pattern, "COUNT", "1000"]);
        let scan = scan.flag("TYPE", key_type.is_some()).args(key_type);
        let (next, List(keys)): (String, List<Vec<u8>>) = client.call(scan).await?;
        keys.iter().filter_map(|key| str::from_utf8(key).ok()).for_each(&mut take);
        if next == "0" {
            return Ok(());
        }
        cursor = next;
    }
}
