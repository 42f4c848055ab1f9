//! Scripts and functions.

use cairn_client::{Client, Error, List, Script, Value};
use cairn_needs::needs;

use crate::Redis;

const NONE: [&str; 0] = [];

#[needs(redis)]
#[tokio::test]
async fn scripts_are_sent_once_and_again_where_they_are_not_known() -> Result<(), Error> {
    let (first, second) = (Redis::start(), Redis::start());
    let other = second.client().await;
    first.client().await;
    let client = Client::open(first.options().or_at(&second.address)).await?;
    let script = Script::new("return {redis.call('INCRBY', KEYS[1], ARGV[1]), KEYS[1]}");
    let run = || client.eval_script::<(i64, String)>(&script, ["n"], ["2"]);
    let whole_ones = async || {
        let info = client.info(Some("commandstats")).await?;
        let line = info.lines().find_map(|line| line.strip_prefix("cmdstat_eval:calls="));
        Ok::<_, Error>(line.and_then(|rest| rest.split(',').next()?.parse().ok()).unwrap_or(0))
    };

    assert_eq!(client.script_exists([&script]).await?, [false]);
    for n in 1..5 {
        assert_eq!(run().await?, (2 * n, "n".to_owned()));
    }
    assert_eq!(whole_ones().await?, 1);
    assert_eq!(client.script_exists([&script]).await?, [true]);
    client.script_flush().await?;
    assert_eq!(run().await?.0, 10);
    assert_eq!(whole_ones().await?, 2);
    client.script_flush().await?;
    client.script_load(&script).await?;
    assert_eq!(run().await?.0, 12);
    assert_eq!(whole_ones().await?, 2);

    drop(first);
    let on_the_second = loop {
        // Requests sent before the disconnect is detected fail.
        match run().await {
            Err(Error::ConnectionLost(_) | Error::NotSent) => {}
            outcome => break outcome?,
        }
    };
    assert_eq!(on_the_second.0, 2);
    assert_eq!(other.script_exists([&script]).await?, [true]);
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn replies_and_errors_of_scripts_and_functions_are_typed() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    assert_eq!(client.eval::<i64>("return 3.9", NONE, NONE).await?, 3);
    assert_eq!(client.eval::<Option<String>>("return false", NONE, NONE).await?, None);
    let words: List<String> = client.eval("return {KEYS[1], ARGV[2]}", ["k"], ["a", "b"]).await?;
    assert_eq!(words.0, ["k", "b"]);
    let raised = client.eval::<Value>("return redis.error_reply('MINE x')", NONE, NONE).await;
    assert_eq!(raised.unwrap_err().code(), Some("MINE"));

    let reading = Script::new("return redis.call('GET', KEYS[1])").read_only();
    client.set("k", "v").await?;
    for _ in 0..2 {
        assert_eq!(client.eval_script::<String>(&reading, ["k"], NONE).await?, "v");
    }
    let writing = Script::new("return redis.call('DEL', KEYS[1])").read_only();
    assert!(client.eval_script::<i64>(&writing, ["k"], NONE).await.is_err());
    assert_eq!(client.script_kill().await.unwrap_err().code(), Some("NOTBUSY"));

    let both = client.pipeline().cmd(reading.to_cmd(["k"], NONE)).cmd(writing.to_cmd(["k"], NONE));
    let replies = both.execute_atomically().await?.expect("nothing was watched");
    assert!(matches!(&replies[..], [Ok(Value::Bulk(value)), Err(_)] if value == b"v"));

    let library = "#!lua name=mine\n\
        redis.register_function('put', function(k, a) return redis.call('SET', k[1], a[1]) end)\n\
        redis.register_function{function_name='get', flags={'no-writes'}, \
        callback=function(k) return redis.call('GET', k[1]) end}";
    assert_eq!(client.function_load(library, false).await?, "mine");
    assert!(client.function_load(library, false).await.is_err(), "it is there already");
    assert_eq!(client.function_load(library, true).await?, "mine");
    client.fcall::<()>("put", ["k"], ["w"]).await?;
    assert_eq!(client.fcall_ro::<String>("get", ["k"], NONE).await?, "w");
    assert!(client.fcall_ro::<()>("put", ["k"], ["w"]).await.is_err());
    client.function_delete("mine").await?;
    assert!(client.fcall::<Value>("get", ["k"], NONE).await.is_err());
    Ok(())
}
