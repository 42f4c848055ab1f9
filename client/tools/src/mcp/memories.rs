//! Memories, each stored as a hash under a random id. They are immutable, so they never conflict in
//! a merge.

use std::collections::BTreeSet;

use cairn_client::commands::search::{Document, SearchOptions};
use cairn_client::{Client, Cmd, Error};
use cairn_protocol::Cause;
use unicode_general_category::get_general_category;

use super::pagination::Page;
use crate::base::json::{Json, json, reply_to_json, time_to_json};
use crate::base::{Outcome, random_id};
use crate::history::diff::excerpt;

pub const KEY_PREFIX: &str = "mcp:memory:";
const INDEX: &str = "mcp:memories";
const TEXT_BYTES_MAX: usize = 8 << 10;
/// Stop words for the index. The default list would make "Will" and "IT" unsearchable. The single
/// letters are the endings of "Ada's" and "don't".
const STOP_WORDS: &str =
    "a an and are as at be by for in is of on or s t that the this to was with";

pub async fn remember(db: &Client, text: &str) -> Outcome<Json> {
    if text.trim().is_empty() || text.len() > TEXT_BYTES_MAX {
        return Err(format!(
            "a memory has 1 to {TEXT_BYTES_MAX} bytes: keep a longer text in a file"
        )
        .into());
    }
    ensure_index(db).await?;
    let (id, now_us) = (random_id()?, jiff::Timestamp::now().as_microsecond());
    let cmd = Cmd::new("HSET").arg(format!("{KEY_PREFIX}{id}"));
    db.call::<u64>(cmd.args(["text", text, "words", &tokenize(text), "made_us"]).int(now_us))
        .await?;
    Ok(json!({"id": id}))
}

pub async fn recall(
    db: &Client,
    query: Option<&str>,
    offset: u32,
    limit: Option<u32>,
) -> Outcome<Json> {
    if query.is_some_and(|it| it.len() > TEXT_BYTES_MAX) {
        return Err(format!("a query has up to {TEXT_BYTES_MAX} bytes: give fewer words").into());
    }
    let Some(index) = index_info(db).await? else { return Ok(json!({"memories": [], "total": 0})) };
    let words = tokenize(query.unwrap_or_default());
    let any = Vec::from_iter(words.split_whitespace().collect::<BTreeSet<_>>()).join("|");
    let options = SearchOptions {
        fields: Some(&[b"text", b"made_us"]),
        sort_by: any.is_empty().then_some((b"made_us", true)),
        limit: Some((offset.into(), limit.unwrap_or(10).clamp(1, 100).into())),
        params: &[],
    };
    let found = db.ft_search(INDEX, if any.is_empty() { "*" } else { &any }, options).await?;
    let has_more = found.total > u64::from(offset) + found.documents.len() as u64;
    let mut result =
        Page::of(found.documents.iter().map(memory)).finish("memories", offset, has_more);
    result["total"] = json!(found.total);
    if index["indexing"].as_f64().is_some_and(|it| it > 0.0) {
        result["note"] = json!("the index is still being built: retry shortly");
    } else if query.is_some() && any.is_empty() {
        result["note"] = json!("the query has no words, so these are the newest memories");
    }
    Ok(result)
}

fn memory((key, fields): &Document) -> Json {
    let text =
        |bytes: &[u8]| String::from_utf8_lossy(excerpt(bytes, 0, TEXT_BYTES_MAX)).into_owned();
    let field = |name: &[u8]| fields.iter().find(|it| it.0 == name).map(|it| text(&it.1));
    let made_ms = field(b"made_us").and_then(|us| us.parse().ok()).map(|us: f64| us as i64 / 1000);
    json!({
        "id": text(key).strip_prefix(KEY_PREFIX), "text": field(b"text"), "made": time_to_json(&json!(made_ms)),
    })
}

async fn index_info(db: &Client) -> Result<Option<Json>, Error> {
    match db.call(Cmd::new("FT.INFO").arg(INDEX)).await {
        Err(error) if error.code() == Some("SEARCH_INDEX_NOT_FOUND") => Ok(None),
        reply => Ok(Some(reply_to_json(&reply?))),
    }
}

/// Creates the index if it is missing: a rollback or the database's expiry may remove it at any
/// time.
pub async fn ensure_index(db: &Client) -> Result<(), Error> {
    if index_info(db).await?.is_some() {
        return Ok(());
    }
    let create = Cmd::new("FT.CREATE").args([INDEX, "PREFIX", "1", KEY_PREFIX, "STOPWORDS"]);
    let create = create.uint(STOP_WORDS.split(' ').count() as u64).args(STOP_WORDS.split(' '));
    match db.call(create.args("SCHEMA words TEXT made_us NUMERIC SORTABLE".split(' '))).await {
        Err(Error::Server(why)) if Cause::of(&why) == Some(Cause::NameTaken) => Ok(()),
        outcome => outcome,
    }
}

/// Tokenizes a text into space-separated words, which also strips query operators.
fn tokenize(text: &str) -> String {
    let (mut words, mut previous) = (String::new(), ' ');
    // Thai and Lao have no spaces, and single letters are not selective, so index bigrams.
    let uses_bigrams = |letter: char| ('\u{e00}'..='\u{eff}').contains(&letter);
    for letter in text.chars() {
        let category = get_general_category(letter).abbreviation();
        match letter {
            // The index drops emoji, so use their code points as tokens. Skip variation selectors.
            _ if category == "So" => words += &format!(" _{} ", u32::from(letter)),
            '\u{fe00}'..='\u{fe0f}' => {}
            _ if !category.starts_with(['L', 'M', 'N']) => words.push(' '),
            // Chinese and Japanese have no spaces, and Korean has none before its particles.
            '\u{3040}'..='\u{9fff}' | '\u{ac00}'..='\u{d7a3}' => words.extend([' ', letter, ' ']),
            _ if !uses_bigrams(letter) => words.push(letter),
            _ if uses_bigrams(previous) => words.extend([previous, letter, ' ']),
            _ => words.push(' '),
        }
        previous = letter;
    }
    words
}
