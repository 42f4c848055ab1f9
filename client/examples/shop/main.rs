//! A service written for redis-rs, ported with one import. It writes keys that start with `shop:`.
//!
//! `cargo run -p cairn-client --features redis --example shop -- redis://127.0.0.1`

// Without this line, the program uses redis-rs's own connections.
use cairn_client::redis;

include!("service.rs");

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).ok_or("usage: shop URL")?;
    println!("{}", run(&url).await?.join("\n"));
    Ok(())
}
