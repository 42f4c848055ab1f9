// Calls whose results `porting.rs` compares between the two libraries.

use futures_util::{StreamExt, TryStreamExt};
use redis::aio::{ConnectionLike, transaction_async};
use redis::{AsyncTypedCommands, RedisResult, Script, Value, cmd, pipe};

/// Commands for raw replies, each line in order and as a pipeline.
const RAW: [&str; 10] = [
    "SET n 1,GET n,GET missing,TYPE n,LPUSH n x,GET,NOSUCH,EVALSHA 0 0",
    "HGETALL h,ZRANGE z 0 -1 WITHSCORES,ZSCORE z m,SADD s 1,SMEMBERS s,XREAD STREAMS x 0",
    "RPUSH l a,BLPOP l 0,BLPOP l 0.01,BLPOP n 0,XREAD BLOCK 1 STREAMS x $",
    "MULTI,INCR n,BLPOP l 0,EXEC,EXEC,DISCARD",
    "MULTI,INCR n,DISCARD,GET n",
    "WATCH a,WATCH n,INCR n,MULTI,INCR n,EXEC,MULTI,INCR n,EXEC",
    "WATCH n,UNWATCH,INCR n,MULTI,INCR n,EXEC",
    "WATCH n,MULTI,DISCARD,INCR n,MULTI,INCR n,EXEC",
    "SELECT 2,GET n,INCR n,SELECT 0,GET n",
    "WATCH,SELECT,SELECT -1,GET n",
];

pub async fn run(url: &str) -> RedisResult<Vec<String>> {
    let (client, mut log) = (redis::Client::open(url)?, Vec::new());
    let con = &mut client.get_multiplexed_async_connection().await?;
    macro_rules! record {
        ($($call:expr;)*) => {$(
            let result = $call.await.map_err(|it: redis::RedisError| (it.kind(), it.code().map(String::from)));
            log.push(format!("{}: {result:?}", stringify!($call)));
        )*};
    }
    let script = Script::new("return {KEYS[1], ARGV[1] + 1}");
    let fields: Vec<_> = (0..500).map(|n| (n, "v".repeat(100))).collect();
    record! {
        con.flushall();
        con.set("n", 0);
        con.set_ex("k", b"\xff", 60);
        con.expire("k", 600);
        con.get("k");
        con.del("k");
        con.mget(&["n", "k"]);
        con.hset("h", "f", 1.5);
        con.hgetall("h");
        con.incr("h", 1);
        con.zadd("z", "m", 2.5);
        con.zrange_withscores("z", 0, -1);
        con.xadd("x", "1-1", &[("f", 1)]);
        con.xrange_all("x");
        con.hset_multiple("big", &fields);
        async { Ok(con.hscan::<_, (u32, String)>("big").await?.try_collect::<Vec<_>>().await?.len()) };
        cmd("SCRIPT").arg("FLUSH").exec_async(con);
        script.key("k").arg(7).invoke_async::<(String, u8)>(con);
        redis::Cmd::new().exec_async(con);
        pipe().incr("n", 1).ignore().get("n").query_async::<(u8,)>(con);
        pipe().incr("h", 1).incr("n", 1).exec_async(con);
        pipe().atomic().exec_async(con);
        pipe().atomic().incr("n", 1).incr("h", 1).ignore_errors().query_async::<Value>(con);
        pipe().atomic().incr("n", 1).cmd("GET").exec_async(con);
        transaction_async::<_, _, (i64,), _, _>(con.clone(), &["n"], |mut con, mut pipe| async move {
            // The first rounds conflict with this write.
            if con.get_int("n").await? < Some(6) {
                con.incr("n", 1).await?;
            }
            pipe.incr("n", 100).query_async(&mut con).await
        });
    }
    for line in RAW {
        let mut all = pipe();
        for words in line.split(',') {
            let one = redis::Cmd::new().arg(words.split(' ').collect::<Vec<_>>()).take();
            log.push(format!("{words}: {:?}", con.req_packed_command(&one).await?));
            all.add_command(one);
        }
        log.push(format!("{line}: {:?}", all.ignore_errors().query_async::<Value>(con).await?));
    }
    let (mut sink, messages) = client.get_async_pubsub().await?.split();
    record! {
        sink.unsubscribe(&[""; 0]);
        sink.subscribe(&[""; 0]);
        sink.subscribe(&["a", "b"]);
        sink.psubscribe("p*");
        sink.ping_message::<Value>("hello");
        pipe().publish("b", "x".repeat(100_000)).publish("p1", 2).exec_async(con);
        async { Ok(messages.take(2).collect::<Vec<_>>().await) };
    }
    Ok(log)
}
