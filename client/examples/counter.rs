//! Counts ten times a second. Give it the URL of a cluster, and kill or pause nodes meanwhile.

use std::time::Duration;

use cairn_client::{Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "redis://127.0.0.1".into());
    let client = Client::connect(url).await?;
    loop {
        match client.incr("counter").await {
            Ok(count) => println!("{count}"),
            // Only Cairn lets the library repeat a write that may have been executed.
            Err(error @ Error::ConnectionLost(_)) => eprintln!("{error}"),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
