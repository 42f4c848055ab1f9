//! Vector set commands, for similarity search.

use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{List, Pairs};

/// The storage precision of vector components.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Quantization {
    /// 32-bit floats (NOQUANT).
    Float,
    /// 8-bit quantization (Q8).
    #[default]
    Byte,
    /// Binary quantization (BIN).
    Bit,
}

/// Options of VADD. `quantization` and `reduce` must be the same for all elements of a set.
#[derive(Clone, Copy, Debug, Default)]
pub struct VAddOptions<'a> {
    /// The precision at which vectors are stored.
    pub quantization: Quantization,
    /// Reduce vectors to this many dimensions (REDUCE).
    pub reduce: Option<u64>,
    /// JSON attributes for filters. `None` keeps the element's current attributes.
    pub attributes: Option<&'a str>,
}

/// The query of a similarity search.
#[derive(Clone, Copy, Debug)]
pub enum Like<'a> {
    /// An element of the set.
    Element(&'a [u8]),
    /// An explicit vector.
    Vector(&'a [f32]),
}

/// Options of VSIM.
#[derive(Clone, Copy, Debug, Default)]
pub struct VSimOptions<'a> {
    /// Maximum number of results; 10 by default.
    pub count: Option<u64>,
    /// A condition on the attributes, such as `.year > 1980`.
    pub filter: Option<&'a str>,
    /// EF: a higher search effort improves recall.
    pub effort: Option<u64>,
    /// Run an exact search that compares all elements (TRUTH).
    pub is_exact: bool,
}

fn with_vector(cmd: Cmd, vector: &[f32]) -> Cmd {
    cmd.arg("FP32").arg(vector.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>())
}

fn with_option(cmd: Cmd, name: &str, value: Option<impl ToString>) -> Cmd {
    value.into_iter().fold(cmd, |cmd, value| cmd.arg(name).arg(value.to_string()))
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// VADD: returns whether the element is new.
    pub async fn vadd(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
        vector: &[f32],
        options: VAddOptions<'_>,
    ) -> Result<bool, Error> {
        let cmd = with_option(Cmd::new("VADD").arg(key), "REDUCE", options.reduce);
        let cmd = with_vector(cmd, vector)
            .arg(element)
            .arg(["NOQUANT", "Q8", "BIN"][options.quantization as usize]);
        self.call(with_option(cmd, "SETATTR", options.attributes)).await
    }

    /// VSIM: returns elements by descending similarity, with scores from 1 (same direction) to 0
    /// (opposite).
    pub async fn vsim(
        &self,
        key: impl AsRef<[u8]>,
        like: Like<'_>,
        options: VSimOptions<'_>,
    ) -> Result<Vec<(Vec<u8>, f64)>, Error> {
        let mut cmd = Cmd::new("VSIM").arg(key);
        cmd = match like {
            Like::Element(element) => cmd.arg("ELE").arg(element),
            Like::Vector(vector) => with_vector(cmd, vector),
        };
        cmd = with_option(with_option(cmd, "COUNT", options.count), "EF", options.effort);
        cmd = with_option(cmd, "FILTER", options.filter).flag("TRUTH", options.is_exact);
        self.call::<Pairs<_, _>>(cmd.arg("WITHSCORES")).await.map(|pairs| pairs.0)
    }

    /// VREM: removes an element and returns whether it existed.
    pub async fn vrem(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("VREM").arg(key).arg(element)).await
    }

    /// VISMEMBER: returns whether the element exists.
    pub async fn vismember(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("VISMEMBER").arg(key).arg(element)).await
    }

    /// VCARD: returns the number of elements.
    pub async fn vcard(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("VCARD").arg(key)).await
    }

    /// VDIM: returns the number of stored dimensions.
    pub async fn vdim(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("VDIM").arg(key)).await
    }

    /// VGETATTR: returns the element's attributes.
    pub async fn vgetattr(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<Option<String>, Error> {
        self.call(Cmd::new("VGETATTR").arg(key).arg(element)).await
    }

    /// VSETATTR: sets the element's attributes, or removes them if `attributes` is empty. Returns
    /// whether the element exists.
    pub async fn vsetattr(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
        attributes: &str,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("VSETATTR").arg(key).arg(element).arg(attributes)).await
    }

    /// VEMB: returns the element's vector, at its stored precision.
    pub async fn vemb(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<Option<Vec<f32>>, Error> {
        let numbers: Option<List<f64>> = self.call(Cmd::new("VEMB").arg(key).arg(element)).await?;
        Ok(numbers.map(|list| list.0.into_iter().map(|number| number as f32).collect()))
    }

    /// VINFO: returns the set's metadata as name-value pairs.
    pub async fn vinfo(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Vec<(String, Value)>>, Error> {
        Ok(self.call::<Option<Pairs<_, _>>>(Cmd::new("VINFO").arg(key)).await?.map(|pairs| pairs.0))
    }

    /// VRANDMEMBER: returns up to `count` distinct random elements. A negative count allows
    /// duplicates.
    pub async fn vrandmember(
        &self,
        key: impl AsRef<[u8]>,
        count: i64,
    ) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("VRANDMEMBER").arg(key).int(count)).await.map(|list| list.0)
    }

    /// VRANGE: returns a page of elements in lexicographic order, from the start or after the name
    /// `behind`.
    pub async fn vrange(
        &self,
        key: impl AsRef<[u8]>,
        behind: Option<&[u8]>,
        count: u64,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let start = behind.map_or(b"-".to_vec(), |name| [b"[", name, b"\0"].concat());
        self.call::<List<_>>(Cmd::new("VRANGE").arg(key).arg(start).arg("+").uint(count))
            .await
            .map(|list| list.0)
    }
}
