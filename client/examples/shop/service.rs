// A shop with logins, a rate limit, stock, orders and a shipping queue, written for redis-rs.

use std::collections::HashMap;

use futures_util::{StreamExt, TryStreamExt};
use redis::aio::MultiplexedConnection;
use redis::streams::{StreamReadOptions, StreamReadReply};
use redis::{
    AsyncCommands, ExistenceCheck, FromRedisValue, ParsingError, RedisResult, RedisWrite, Script,
    SetExpiry, SetOptions, ToRedisArgs, ToSingleRedisArg, Value,
};

const RATE_LIMIT: &str = "local calls = redis.call('INCR', KEYS[1])
    redis.call('EXPIRE', KEYS[1], 600, 'NX')
    return calls <= tonumber(ARGV[1])";

#[derive(Debug)]
struct Cents(u32);

impl ToRedisArgs for Cents {
    fn write_redis_args<W: RedisWrite + ?Sized>(&self, out: &mut W) {
        out.write_arg_fmt(self.0);
    }
}

impl ToSingleRedisArg for Cents {}

impl FromRedisValue for Cents {
    fn from_redis_value(value: Value) -> Result<Self, ParsingError> {
        u32::from_redis_value(value).map(Self)
    }
}

struct Shop {
    con: MultiplexedConnection,
}

impl Shop {
    async fn open(client: &redis::Client) -> RedisResult<Self> {
        let mut con = client.get_multiplexed_async_connection().await?;
        let () = con.set("shop:stock:tea", 2).await?;
        let () = con.hset("shop:prices", "tea", Cents(450)).await?;
        let () = con.xgroup_create_mkstream("shop:orders", "packers", "$").await?;
        Ok(Self { con })
    }

    async fn log_in(&mut self, token: &str, user: &str) -> RedisResult<bool> {
        let if_new = SetOptions::default().conditional_set(ExistenceCheck::NX);
        let options = if_new.with_expiration(SetExpiry::EX(600));
        self.con.set_options(format!("shop:login:{token}"), user, options).await
    }

    async fn buy(&mut self, token: &str, item: &str) -> RedisResult<&'static str> {
        let con = &mut self.con;
        let user: String = con.get(format!("shop:login:{token}")).await?;
        let calls = format!("shop:calls:{user}");
        if !Script::new(RATE_LIMIT).key(calls).arg(3).invoke_async::<bool>(con).await? {
            return Ok("slow down");
        }
        let prices: HashMap<String, Cents> = con.hgetall("shop:prices").await?;
        let stock = format!("shop:stock:{item}");
        loop {
            redis::cmd("WATCH").arg(&stock).exec_async(con).await?;
            let left: u32 = con.get(&stock).await?;
            if left == 0 {
                redis::cmd("UNWATCH").exec_async(con).await?;
                return Ok("sold out");
            }
            let mut sale = redis::pipe();
            sale.atomic().set(&stock, left - 1).zincr("shop:spent", &user, &prices[item]);
            sale.xadd("shop:orders", "*", &[("item", item)]);
            if let Some(()) = sale.query_async(con).await? {
                return Ok("bought");
            }
        }
    }

    async fn ship(&mut self) -> RedisResult<()> {
        let options = StreamReadOptions::default().group("packers", "p1").block(100);
        let orders: StreamReadReply =
            self.con.xread_options(&["shop:orders"], &[">"], &options).await?;
        let mut done = redis::pipe();
        for order in orders.keys.iter().flat_map(|stream| &stream.ids) {
            done.publish("shop:shipped", order.get::<String>("item").unwrap_or_default());
            done.xack("shop:orders", "packers", &[&order.id]);
        }
        done.exec_async(&mut self.con).await
    }

    async fn close(mut self) -> RedisResult<usize> {
        let keys: Vec<String> = self.con.scan_match("shop:*").await?.try_collect().await?;
        self.con.del(keys).await
    }
}

/// Serves one customer, and returns a log of what happened.
pub async fn run(url: &str) -> RedisResult<Vec<String>> {
    let client = redis::Client::open(url)?;
    let (mut shop, mut log) = (Shop::open(&client).await?, Vec::new());
    let mut shipped = client.get_async_pubsub().await?;
    shipped.subscribe("shop:shipped").await?;
    for user in ["ada", "bob"] {
        log.push(format!("{user} logs in: {}", shop.log_in("t1", user).await?));
    }
    for _ in 0..4 {
        log.push(shop.buy("t1", "tea").await?.to_owned());
    }
    shop.ship().await?;
    for message in shipped.on_message().take(2).collect::<Vec<_>>().await {
        log.push(format!("shipped {}", message.get_payload::<String>()?));
    }
    let best: Vec<(String, Cents)> = shop.con.zrevrange_withscores("shop:spent", 0, 9).await?;
    log.push(format!("{best:?}"));
    log.push(format!("deleted {} keys", shop.close().await?));
    Ok(log)
}
