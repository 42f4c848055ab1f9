//! JSON documents. Values are JSON text, so any JSON library can be used.
//!
//! Paths start with `$`. Methods with one result per match return `None` for a match of the wrong
//! type.

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{FromValue, List};

/// Options of JSON.SET. The default sets the value unconditionally, without rounding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JsonSetOptions {
    /// Set only if the path exists (`Some(true)`, XX), or only if it does not (`Some(false)`, NX).
    pub exists: Option<bool>,
    /// The type to which arrays of numbers are rounded (FPHA).
    pub precision: Option<Precision>,
}

/// A floating-point format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// bfloat16: 16 bits, with the range of `f32`.
    Bf16,
    /// Half precision (16 bits).
    Fp16,
    /// Single precision (32 bits).
    Fp32,
    /// Double precision (64 bits).
    Fp64,
}

impl Precision {
    fn name(self) -> &'static str {
        match self {
            Self::Bf16 => "BF16",
            Self::Fp16 => "FP16",
            Self::Fp32 => "FP32",
            Self::Fp64 => "FP64",
        }
    }
}

fn path_command(name: &str, key: impl AsRef<[u8]>, path: &str) -> Cmd {
    Cmd::new(name).arg(key).arg(path)
}

/// # Errors
/// All methods: see [`Error`]; a server error for a key of another type, an invalid path or invalid
/// JSON. Most also fail if the key does not exist.
impl Client {
    /// JSON.SET: returns whether the value was set.
    pub async fn json_set(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        value: &str,
        options: JsonSetOptions,
    ) -> Result<bool, Error> {
        let mut cmd = path_command("JSON.SET", key, path).arg(value);
        if let Some(exists) = options.exists {
            cmd = cmd.arg(if exists { "XX" } else { "NX" });
        }
        if let Some(precision) = options.precision {
            cmd = cmd.arg("FPHA").arg(precision.name());
        }
        self.call::<Option<()>>(cmd).await.map(|done| done.is_some())
    }

    /// JSON.MSET: sets several values, each given as `(key, path, value)`.
    pub async fn json_mset<K: AsRef<[u8]>>(&self, values: &[(K, &str, &str)]) -> Result<(), Error> {
        let add =
            |cmd: Cmd, (key, path, value): &(K, &str, &str)| cmd.arg(key).arg(path).arg(value);
        self.call(values.iter().fold(Cmd::new("JSON.MSET"), add)).await
    }

    /// JSON.MERGE: returns whether the patch could be applied at the path. A null in the patch
    /// removes a member.
    pub async fn json_merge(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        patch: &str,
    ) -> Result<bool, Error> {
        self.call::<Option<()>>(path_command("JSON.MERGE", key, path).arg(patch))
            .await
            .map(|done| done.is_some())
    }

    /// JSON.GET without a path: returns the whole document, if the key exists.
    pub async fn json_document(&self, key: impl AsRef<[u8]>) -> Result<Option<String>, Error> {
        self.call(Cmd::new("JSON.GET").arg(key)).await
    }

    /// JSON.GET: returns a JSON array of the matches, if the key exists.
    pub async fn json_get(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
    ) -> Result<Option<String>, Error> {
        self.call(path_command("JSON.GET", key, path)).await
    }

    /// JSON.MGET: returns a JSON array of the matches for each key that holds a document.
    pub async fn json_mget(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        path: &str,
    ) -> Result<Vec<Option<String>>, Error> {
        self.call_per_match(Cmd::new("JSON.MGET").args(keys).arg(path)).await
    }

    /// JSON.DEL: returns the number of values deleted.
    pub async fn json_del(&self, key: impl AsRef<[u8]>, path: &str) -> Result<u64, Error> {
        self.call(path_command("JSON.DEL", key, path)).await
    }

    /// JSON.CLEAR: empties containers and sets numbers to 0. Returns the number of values cleared.
    pub async fn json_clear(&self, key: impl AsRef<[u8]>, path: &str) -> Result<u64, Error> {
        self.call(path_command("JSON.CLEAR", key, path)).await
    }

    /// JSON.TOGGLE: negates booleans and returns their new values.
    pub async fn json_toggle(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
    ) -> Result<Vec<Option<bool>>, Error> {
        self.call_per_match(path_command("JSON.TOGGLE", key, path)).await
    }

    /// JSON.TYPE: returns the type name of each match, or an empty list if the key is missing.
    pub async fn json_type(&self, key: impl AsRef<[u8]>, path: &str) -> Result<Vec<String>, Error> {
        let reply: Option<List<Value>> = self.call(path_command("JSON.TYPE", key, path)).await?;
        let mut names = Vec::new();
        for item in reply.into_iter().flat_map(|list| list.0) {
            match item {
                // RESP3 nests the type names in an extra array.
                Value::Array(_) => names.extend(List::<String>::from_value(item)?.0),
                _ => names.extend(Option::<String>::from_value(item)?),
            }
        }
        Ok(names)
    }

    /// JSON.NUMINCRBY: returns the new values. `by` is JSON text, so that an integer increment
    /// preserves integer types.
    pub async fn json_num_incr_by(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        by: &str,
    ) -> Result<Vec<Option<f64>>, Error> {
        self.call_for_numbers(path_command("JSON.NUMINCRBY", key, path).arg(by)).await
    }

    /// JSON.NUMMULTBY: multiplies numbers and returns their new values.
    pub async fn json_num_mult_by(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        by: &str,
    ) -> Result<Vec<Option<f64>>, Error> {
        self.call_for_numbers(path_command("JSON.NUMMULTBY", key, path).arg(by)).await
    }

    /// JSON.STRAPPEND: returns the strings' new lengths in bytes. `value` is JSON text, including
    /// the quotes.
    pub async fn json_str_append(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        value: &str,
    ) -> Result<Vec<Option<u64>>, Error> {
        self.call_per_match(path_command("JSON.STRAPPEND", key, path).arg(value)).await
    }

    /// JSON.STRLEN: returns the strings' lengths in bytes.
    pub async fn json_str_len(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
    ) -> Result<Vec<Option<u64>>, Error> {
        self.call_per_match(path_command("JSON.STRLEN", key, path)).await
    }

    /// JSON.ARRAPPEND: returns the arrays' new lengths.
    pub async fn json_arr_append(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        values: &[&str],
    ) -> Result<Vec<Option<u64>>, Error> {
        self.call_per_match(path_command("JSON.ARRAPPEND", key, path).args(values)).await
    }

    /// JSON.ARRINSERT: returns the arrays' new lengths. A negative index counts from the end.
    pub async fn json_arr_insert(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        index: i64,
        values: &[&str],
    ) -> Result<Vec<Option<u64>>, Error> {
        self.call_per_match(path_command("JSON.ARRINSERT", key, path).int(index).args(values)).await
    }

    /// JSON.ARRINDEX: returns the index of the first occurrence, or -1.
    pub async fn json_arr_index(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        value: &str,
    ) -> Result<Vec<Option<i64>>, Error> {
        self.call_per_match(path_command("JSON.ARRINDEX", key, path).arg(value)).await
    }

    /// JSON.ARRLEN: returns the arrays' lengths.
    pub async fn json_arr_len(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
    ) -> Result<Vec<Option<u64>>, Error> {
        self.call_per_match(path_command("JSON.ARRLEN", key, path)).await
    }

    /// JSON.ARRPOP: returns the removed elements, with `None` for an empty array. Index -1 is the
    /// last element.
    pub async fn json_arr_pop(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        index: i64,
    ) -> Result<Vec<Option<String>>, Error> {
        self.call_per_match(path_command("JSON.ARRPOP", key, path).int(index)).await
    }

    /// JSON.ARRTRIM: keeps the elements from `start` to `stop` inclusive and returns the new
    /// lengths.
    pub async fn json_arr_trim(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
        start: i64,
        stop: i64,
    ) -> Result<Vec<Option<u64>>, Error> {
        self.call_per_match(path_command("JSON.ARRTRIM", key, path).int(start).int(stop)).await
    }

    /// JSON.OBJKEYS: returns each object's member names, in order.
    pub async fn json_obj_keys(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
    ) -> Result<Vec<Option<Vec<String>>>, Error> {
        let all =
            self.call_per_match::<List<String>>(path_command("JSON.OBJKEYS", key, path)).await?;
        Ok(all.into_iter().map(|names| names.map(|names| names.0)).collect())
    }

    /// JSON.OBJLEN: returns the number of members of each object.
    pub async fn json_obj_len(
        &self,
        key: impl AsRef<[u8]>,
        path: &str,
    ) -> Result<Vec<Option<u64>>, Error> {
        self.call_per_match(path_command("JSON.OBJLEN", key, path)).await
    }

    async fn call_per_match<T: FromValue>(&self, cmd: Cmd) -> Result<Vec<Option<T>>, Error> {
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// Reads numbers from a RESP3 array, or from a JSON array in RESP2.
    async fn call_for_numbers(&self, cmd: Cmd) -> Result<Vec<Option<f64>>, Error> {
        let reply: Value = self.call(cmd).await?;
        if let Value::Array(_) = reply {
            return List::from_value(reply).map(|list| list.0);
        }
        let text = String::from_value(reply)?;
        let items = text.trim_matches(['[', ']']).split(',').filter(|item| !item.is_empty());
        Ok(items.map(|item| item.parse().ok()).collect())
    }
}
