//! The reply to FT.INFO.

use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Proto, Writer};

use crate::index::definition::{Definition, Field, FieldType};
use crate::search::part::IndexInfo;

impl IndexInfo {
    /// Adds another shard's statistics.
    pub(super) fn add(mut self, other: IndexInfo) -> IndexInfo {
        self.state.documents += other.state.documents;
        self.state.failures += other.state.failures;
        self.state.last = self.state.last.max(other.state.last);
        let scanned_count = self.keys_scanned() + other.keys_scanned();
        if self.state.scanned_count > 0 || other.state.scanned_count > 0 {
            self.state.scanned_count = scanned_count + 1;
        }
        self.keys += other.keys;
        self.elements += other.elements;
        self.vectors += other.vectors;
        self.bytes += other.bytes;
        self.left_out = self.left_out.or(other.left_out);
        self
    }

    fn keys_scanned(&self) -> u64 {
        self.state.scanned_count.checked_sub(1).unwrap_or(self.keys)
    }
}

pub(super) fn write(definition: &Definition, info: &IndexInfo, w: &mut Writer<'_>) {
    let IndexInfo { state, aliases, .. } = info;
    let stop_words = definition.analysis.stop_words.named();
    let is_indexing = state.scanned_count > 0;
    let advice = advice(definition, info);
    w.map(14 + usize::from(stop_words.is_some()) + usize::from(advice.is_some()));
    w.simple("index_name");
    w.bulk(&info.name);
    w.simple("index_options");
    w.array(0);
    w.simple("index_definition");
    w.map(4 + definition.rules().count());
    w.simple("key_type");
    w.bulk(definition.source.name().as_bytes());
    w.simple("prefixes");
    w.array(definition.prefixes.len());
    definition.prefixes.iter().for_each(|prefix| w.bulk(prefix));
    w.simple("default_language");
    w.bulk(definition.analysis.language.name().as_bytes());
    w.simple("default_score");
    w.double(definition.score);
    for (name, text) in definition.rules() {
        w.simple(name);
        w.bulk(text);
    }
    w.simple("attributes");
    w.array(definition.fields.len());
    definition.fields.iter().for_each(|field| attribute(field, w));
    for (name, value) in [("num_docs", state.documents), ("max_doc_id", state.last)] {
        w.simple(name);
        w.int(value as i64);
    }
    w.simple("num_records");
    w.int(info.elements as i64);
    w.simple("num_vectors");
    w.int(info.vectors as i64);
    w.simple("total_index_memory_sz_mb");
    w.double(info.bytes as f64 / f64::from(1 << 20));
    w.simple("hash_indexing_failures");
    w.int(state.failures as i64);
    w.simple("indexing");
    w.int(is_indexing.into());
    w.simple("percent_indexed");
    w.double(match is_indexing {
        true => info.keys_scanned() as f64 / info.keys.max(state.scanned_count) as f64,
        false => 1.0,
    });
    w.simple("aliases");
    w.array(aliases.len());
    aliases.iter().for_each(|alias| w.bulk(alias));
    if let Some(words) = stop_words {
        let words: Vec<&[u8]> = words.collect();
        w.simple("stopwords_list");
        w.array(words.len());
        words.iter().for_each(|word| w.bulk(word));
    }
    if let Some(advice) = advice {
        w.simple("advice");
        w.bulk(advice.as_bytes());
    }
    w.simple("Index Errors");
    w.map(3);
    w.simple("indexing failures");
    w.int(state.failures as i64);
    let left_out = info.left_out.as_ref();
    w.simple("last indexing error");
    w.bulk(left_out.map_or(b"N/A", |(reason, _)| reason));
    w.simple("last indexing error key");
    w.bulk(left_out.map_or(b"N/A", |(_, key)| key));
}

/// Suggests APPROXIMATE for large vector fields that do not set it explicitly.
fn advice(definition: &Definition, info: &IndexInfo) -> Option<String> {
    const VECTORS_MIN: u64 = 20_000;
    let fields = || {
        definition
            .fields
            .iter()
            .filter(|it| matches!(it.kind, FieldType::Vector(_)) && !it.unindexed)
    };
    let open = fields().filter(|field| field.described.is_approximate.is_none());
    let names = Vec::from_iter(open.map(|field| String::from_utf8_lossy(&field.name)));
    // Only the total vector count of all fields is known. To exclude the fields that set
    // APPROXIMATE, assume that each has one vector per document.
    let chosen = (fields().count() - names.len()) as u64 * info.state.documents;
    (!names.is_empty() && info.vectors >= chosen + VECTORS_MIN).then(|| {
        let name = names.join("' or '");
        format!(
            "A search in '{name}' goes through all vectors that its filter leaves. If these are many, make the index \
             anew with HNSW and the attribute APPROXIMATE YES: searches are then much faster, and may miss a few neighbours."
        )
    })
}

/// Writes a field's definition so that clients can rebuild the schema: name-value pairs, then
/// flags. RESP3 puts the flags in their own list.
fn attribute(field: &Field, w: &mut Writer<'_>) {
    let mut pairs: Vec<(&str, Vec<u8>)> = vec![
        ("identifier", field.path.clone()),
        ("attribute", field.name.clone()),
        ("type", field.kind.name().as_bytes().to_vec()),
    ];
    let mut flags = Vec::new();
    match field.kind {
        FieldType::Text { weight, stemmed } => {
            let mut text = Vec::new();
            cairn_protocol::number::push_f64(&mut text, weight);
            pairs.push(("WEIGHT", text));
            flags.extend((!stemmed).then_some("NOSTEM"));
        }
        FieldType::Tag(rules) => {
            pairs.push(("SEPARATOR", rules.separator.map_or(Vec::new(), |byte| vec![byte])));
            flags.extend(rules.case_sensitive.then_some("CASESENSITIVE"));
        }
        FieldType::Vector(_) => pairs.extend(field.described.listed.iter().cloned()),
        FieldType::Numeric | FieldType::Geo => {}
    }
    let others = [
        (field.sortable, "SORTABLE"),
        (field.unnormalised, "UNF"),
        (field.unindexed, "NOINDEX"),
        (field.with_suffixes, "WITHSUFFIXTRIE"),
        (field.empty, "INDEXEMPTY"),
        (field.missing, "INDEXMISSING"),
    ];
    flags.extend(others.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| *name));
    match w.proto() {
        Proto::Resp2 => w.array(2 * pairs.len() + flags.len()),
        Proto::Resp3 => w.map(pairs.len() + 1),
    }
    for (name, value) in &pairs {
        w.simple(name);
        match (field.kind, parse_i64(value)) {
            (FieldType::Vector(_), Some(number)) if !["identifier", "attribute"].contains(name) => {
                w.int(number)
            }
            _ => w.bulk(value),
        }
    }
    if w.proto() == Proto::Resp3 {
        w.simple("flags");
        w.array(flags.len());
    }
    flags.iter().for_each(|flag| w.simple(flag));
}
