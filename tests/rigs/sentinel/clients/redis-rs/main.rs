//! `redis-rs-writer HOST...`: redis-rs with its defaults. See ../../writers.py.

use std::time::Duration;

use redis::RedisResult;
use redis::sentinel::{SentinelClient, SentinelServerType};

fn main() -> RedisResult<()> {
    let urls = std::env::args().skip(1).map(|host| format!("redis://{host}:26379")).collect();
    let mut client =
        SentinelClient::build(urls, "mymaster".to_owned(), None, SentinelServerType::Master)?;
    let mut kept = None;
    for number in 0..6000 {
        // The library leaves it to the application to connect again after an error.
        let connection = kept.take().map_or_else(|| client.get_connection(), Ok);
        let written = connection.and_then(|mut connection| {
            redis::cmd("RPUSH").arg("redis-rs").arg(number).exec(&mut connection)?;
            kept = Some(connection);
            Ok(())
        });
        match written {
            Ok(()) => println!("ok {number}"),
            Err(error) => println!("error {error}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
