//! DEBUG: the subcommands that test suites use, where they apply to Cairn.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_config::DebugClients;
use cairn_engine::value_hash;
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, help};
use cairn_protocol::number::{parse_f64, parse_i64};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_replica::replica::Replica;
use cairn_store::{Db, StoreError};

use super::{Context, FollowUp, lossy};

/// Maximum duration of DEBUG SLEEP: one day.
const MAX_SLEEP_SECONDS: f64 = 86_400.0;

/// Maximum value size for DEBUG POPULATE.
const POPULATE_BYTES_MAX: usize = 512 << 10;

/// DEBUG POPULATE count [prefix] [size]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PopulateArgs {
    pub(crate) count: u64,
    prefix: Vec<u8>,
    /// The fixed size of each value; `None` for its natural length.
    value_bytes: Option<usize>,
}

impl PopulateArgs {
    fn parse(argv: Argv<'_>) -> Result<PopulateArgs, WireError> {
        let number = |text| parse_i64(text).and_then(|number| u64::try_from(number).ok());
        let count = number(&argv[2]).ok_or(WireError::MustBePositive)?;
        let prefix = argv.get(3).unwrap_or(b"key").to_vec();
        let value_bytes = match argv.get(4) {
            // A size of 0 means the natural length, as in Redis.
            None | Some(b"0") => None,
            Some(text) => {
                let bytes = number(text).and_then(|bytes| usize::try_from(bytes).ok());
                Some(bytes.ok_or(WireError::MustBePositive)?)
            }
        };
        if value_bytes.is_some_and(|bytes| bytes > POPULATE_BYTES_MAX) {
            return Err(WireError::Static("ERR a DEBUG POPULATE value is limited to 524288 bytes"));
        }
        Ok(PopulateArgs { count, prefix, value_bytes })
    }

    /// Generates the key and value for `number`.
    pub(crate) fn pair(&self, number: u64) -> (Vec<u8>, Vec<u8>) {
        let text = format!(":{number}");
        let key = [&self.prefix, text.as_bytes()].concat();
        let mut value = [b"value", text.as_bytes()].concat();
        if let Some(bytes) = self.value_bytes {
            value.resize(bytes, 0);
        }
        (key, value)
    }
}

/// DEBUG subcommand ...
pub(super) fn run(
    cx: &Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<FollowUp, WireError> {
    let is_allowed = match cx.settings.debug_clients {
        DebugClients::All => true,
        DebugClients::Nobody => false,
        DebugClients::Local => cx.client.address.ip().to_canonical().is_loopback(),
    };
    if !is_allowed {
        return Err(WireError::Static(
            "ERR DEBUG command not allowed: start the node with --enable-debug-command yes",
        ));
    }
    match (argv[1].to_ascii_lowercase().as_slice(), argv.len()) {
        (b"digest", 2) if !cx.shared.shards.are_all_local() => Err(NO_LOCAL_REPLICA),
        (b"sleep", 3) => {
            let seconds = parse_f64(&argv[2]).ok_or(WireError::NotFloat)?;
            w.ok();
            Ok(FollowUp::Sleep(Duration::from_secs_f64(seconds.clamp(0.0, MAX_SLEEP_SECONDS))))
        }
        (b"set-active-expire", 3) => {
            let on = parse_i64(&argv[2]).ok_or(WireError::NotInteger)? != 0;
            cx.shared.active_expire.store(on, Ordering::Relaxed);
            w.ok();
            Ok(FollowUp::Continue)
        }
        (b"populate", 3..=5) => PopulateArgs::parse(argv).map(FollowUp::Populate),
        (b"digest", 2) => Ok(FollowUp::Digest),
        (b"digest-value", 3..) => digest_values(cx, argv, w).map(|()| FollowUp::Continue),
        (b"reload" | b"loadaof", _) => Ok(FollowUp::Save(super::Save::LogOnly("OK"))),
        // A no-op: list elements are encoded by their length alone.
        (b"quicklist-packed-threshold", 3) => {
            w.ok();
            Ok(FollowUp::Continue)
        }
        (b"error", 3) => Err(WireError::Custom(lossy(&argv[2]).replace(['\r', '\n'], " "))),
        (b"log", 3) => {
            tracing::warn!("DEBUG LOG: {}", lossy(&argv[2]).escape_debug());
            w.ok();
            Ok(FollowUp::Continue)
        }
        (b"object", 3) => object(cx, &argv[2], w).map(|()| FollowUp::Continue),
        (b"protocol", 3) => protocol(&argv[2], w).map(|()| FollowUp::Continue),
        (b"help", 2) => {
            help::answer(CommandId::Debug, w);
            Ok(FollowUp::Continue)
        }
        _ => Err(WireError::Custom(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try DEBUG HELP.",
            lossy(&argv[1])
        ))),
    }
}

/// The error when DEBUG needs a shard that has no local replica.
const NO_LOCAL_REPLICA: WireError = WireError::Static(
    "ERR DEBUG inspects local data, and this node has no replica of some shards: ask a node that \
     has all",
);

/// Returns the local replica of the shard that owns `key`.
fn replica_of(cx: &Context<'_>, key: &[u8]) -> Result<Arc<Replica>, WireError> {
    let shards = &cx.shared.shards;
    if !shards.is_sharded() {
        return Ok(Arc::clone(shards.first().replica()));
    }
    let table = shards.table();
    let route = table.route(table.holder(table.unit_of(cx.session.db, key)));
    route.and_then(|route| route.replica().cloned()).ok_or(NO_LOCAL_REPLICA)
}

/// DEBUG DIGEST-VALUE key ...
fn digest_values(cx: &Context<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    let db = Db(cx.session.db);
    let to_wire_error = |corruption: StoreError| WireError::Corrupt(corruption.to_string());
    let replicas = argv.iter().skip(2).map(|key| replica_of(cx, key));
    let replicas = replicas.collect::<Result<Vec<_>, _>>()?;
    w.array(argv.len() - 2);
    for (key, replica) in argv.iter().skip(2).zip(replicas) {
        let engine = replica.read();
        let view = engine.store().view();
        let found = view.get(db, &view.key(key)).map_err(to_wire_error)?;
        let digest =
            found.map_or(Ok(0), |record| value_hash(&view, &record)).map_err(to_wire_error)?;
        w.simple(&format!("{digest:040x}"));
    }
    Ok(())
}

/// DEBUG OBJECT key: the applicable fields of Redis's reply.
fn object(cx: &Context<'_>, key: &[u8], w: &mut Writer<'_>) -> Result<(), WireError> {
    let replica = replica_of(cx, key)?;
    let engine = replica.read();
    let (view, db) = (engine.store().view(), Db(cx.session.db));
    let key = view.key(key);
    let found =
        view.get(db, &key).map_err(|corruption| WireError::Corrupt(corruption.to_string()))?;
    let record = found.ok_or(WireError::Static("ERR no such key"))?;
    let idle = engine.recency().idle_seconds(key.hash, cx.shared.first_replica().wall_ms());
    w.simple(&format!(
        "Value at:{:#x} refcount:1 encoding:{} serializedlength:{} lru:0 lru_seconds_idle:{idle}",
        record.offset(),
        record.encoding().name(),
        record.bytes(),
    ));
    Ok(())
}

/// DEBUG PROTOCOL type: replies with the same sample values as Redis.
fn protocol(kind: &[u8], w: &mut Writer<'_>) -> Result<(), WireError> {
    let three = |w: &mut Writer<'_>| (0..3).for_each(|n| w.int(n));
    match kind.to_ascii_lowercase().as_slice() {
        b"string" => w.bulk(b"Hello World"),
        b"integer" => w.int(12345),
        b"double" => w.double_as(b"3.141"),
        b"null" => w.null(),
        b"array" => {
            w.array(3);
            three(w);
        }
        b"set" => {
            w.set(3);
            three(w);
        }
        b"map" => {
            w.map(3);
            for n in 0..3 {
                w.int(n);
                w.bool(n == 1);
            }
        }
        b"attrib" => {
            if w.attribute(1) {
                w.bulk(b"key-popularity");
                w.array(2);
                w.bulk(b"key:123");
                w.int(90);
            }
            w.bulk(b"Some real reply following the attribute");
        }
        b"push" if w.proto() == Proto::Resp2 => {
            return Err(WireError::Static("ERR RESP2 is not supported by this command"));
        }
        b"push" => {
            w.push(2);
            w.bulk(b"server-cpu-usage");
            w.int(42);
            w.bulk(b"Some real reply following the push reply");
        }
        b"verbatim" => w.verbatim(b"txt", "This is a verbatim\nstring"),
        b"true" => w.bool(true),
        b"false" => w.bool(false),
        b"bignum" => w.big_number("1234567999999999999999999999999999999"),
        _ => {
            return Err(WireError::Static(
                "ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(())
}

/// SCRIPT DEBUG YES|SYNC|NO
pub(super) fn script_debug(argv: Argv<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    match argv[2].to_ascii_lowercase().as_slice() {
        b"no" => w.ok(),
        b"yes" | b"sync" => {
            return Err(WireError::Static("ERR this server has no debugger for scripts"));
        }
        _ => return Err(WireError::Static("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
    Ok(())
}
