//! Validates safetensors files, to catch truncated or corrupt ones before readers load them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde::Deserialize;

use crate::base::Outcome;

/// Maximum header size, as defined by the safetensors format.
const HEADER_BYTES_MAX: u64 = 100_000_000;

#[derive(Deserialize)]
struct Header {
    #[serde(rename = "__metadata__")]
    _metadata: Option<BTreeMap<String, String>>,
    #[serde(flatten)]
    arrays: BTreeMap<String, Array>,
}

#[derive(Deserialize)]
struct Array {
    dtype: String,
    shape: Vec<u64>,
    data_offsets: [u64; 2],
}

impl Array {
    fn bits(&self) -> Option<u64> {
        let element_bits = match &*self.dtype {
            "F4" => 4,
            "F6_E2M3" | "F6_E3M2" => 6,
            "BOOL" | "U8" | "I8" | "F8_E8M0" => 8,
            "F8_E4M3" | "F8_E4M3FNUZ" | "F8_E5M2" | "F8_E5M2FNUZ" => 8,
            "U16" | "I16" | "F16" | "BF16" => 16,
            "U32" | "I32" | "F32" => 32,
            "U64" | "I64" | "F64" | "C64" => 64,
            _ => return None,
        };
        self.shape.iter().copied().try_fold(element_bits, u64::checked_mul)
    }
}

pub fn check(path: &Path) -> Outcome {
    let (mut file, mut first) = (File::open(path)?, [0; 8]);
    file.read_exact(&mut first).map_err(|_| "it has no header")?;
    let header_bytes = u64::from_le_bytes(first);
    let data_bytes = file.metadata()?.len().checked_sub(header_bytes.saturating_add(8));
    let data_bytes =
        data_bytes.filter(|_| header_bytes <= HEADER_BYTES_MAX).ok_or("its header is too long")?;
    let mut text = vec![0; header_bytes as usize];
    file.read_exact(&mut text)?;
    if !text.starts_with(b"{") {
        return Err("its header does not begin with {".into());
    }
    let mut arrays: Vec<_> = serde_json::from_slice::<Header>(&text)?.arrays.into_iter().collect();
    arrays.sort_by_key(|(_, array)| array.data_offsets);
    let mut end = 0u64;
    for (name, array) in arrays {
        let next =
            array.bits().filter(|bits| bits % 8 == 0).and_then(|bits| end.checked_add(bits / 8));
        let next = next.filter(|next| array.data_offsets == [end, *next]);
        end =
            next.ok_or_else(|| format!("the type, shape and offsets of '{name}' do not agree"))?;
    }
    if end != data_bytes {
        return Err(
            format!("it has {data_bytes} bytes of data, and its header describes {end}").into()
        );
    }
    Ok(())
}
