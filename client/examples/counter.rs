//! Increments a counter ten times a second. Pass a cluster URL, then kill or pause nodes to test
//! failover.

use std::time::Duration;

use cairn_client::{Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "redis://127.0.0.1".into());
    let client = Client::connect(url).await?;
    loop {
        match client.incr("counter").await {
            Ok(count) => println!("{count}"),
            // A write with an unknown outcome is retried only against Cairn, which deduplicates it.
            Err(error @ Error::ConnectionLost(_)) => eprintln!("{error}"),
            Err(error) => return Err(error),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
