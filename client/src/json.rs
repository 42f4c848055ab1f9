//! JSON serialization of Rust values with serde.

use cairn_protocol::resp::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::FromValue;

/// A value that is encoded as JSON text, in any argument or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: Serialize> Json<T> {
    /// Serializes the value for use as an argument.
    ///
    /// # Errors
    /// [`Error::Usage`] if the value cannot be represented in JSON.
    pub fn encode(&self) -> Result<String, Error> {
        serde_json::to_string(&self.0)
            .map_err(|why| Error::Usage(format!("cannot write JSON: {why}")))
    }
}

impl<T: DeserializeOwned> FromValue for Json<T> {
    fn from_value(value: Value) -> Result<Self, Error> {
        let wanted = std::any::type_name::<T>();
        let parsed = serde_json::from_slice(&Vec::from_value(value)?);
        parsed.map(Self).map_err(|why| Error::UnexpectedReply { wanted, got: why.to_string() })
    }
}

/// # Errors
/// All methods: see [`Error`]. JSON that does not fit the type is an [`Error::UnexpectedReply`].
impl Client {
    /// SET: serializes a value to JSON and stores it as a string.
    pub async fn set_value(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Serialize,
    ) -> Result<(), Error> {
        self.set(key, Json(value).encode()?).await
    }

    /// GET: reads a string and deserializes it from JSON.
    pub async fn get_value<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        Ok(self.call::<Option<Json<T>>>(Cmd::new("GET").arg(key)).await?.map(|json| json.0))
    }

    /// JSON.SET: stores a value as a JSON document, which can be queried by path and indexed.
    pub async fn set_document(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Serialize,
    ) -> Result<(), Error> {
        self.call(Cmd::new("JSON.SET").arg(key).arg("$").arg(Json(value).encode()?)).await
    }

    /// JSON.GET: reads a whole document.
    pub async fn get_document<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        Ok(self.call::<Option<Json<T>>>(Cmd::new("JSON.GET").arg(key)).await?.map(|json| json.0))
    }
}
