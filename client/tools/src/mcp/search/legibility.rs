//! Text that the embedding model cannot read. All such texts get nearly the same vector, so their
//! similarities are discarded.

use cairn_embeddings::Model;

use super::passages;

/// With a larger unread share, a text's vector says too little about it.
const LEGIBLE_UNREAD_MAX: f64 = 0.5;
/// A smaller unread share, such as a symbol in a sentence, is not pointed out.
const UNMENTIONED_UNREAD_MAX: f64 = 0.1;

/// Whether a vector of `text` or of one of its passages can be trusted.
pub fn is_legible(model: &Model, text: &str) -> bool {
    passages::split(text).iter().any(|it| model.unread_share(it.text) <= LEGIBLE_UNREAD_MAX)
}

/// Says that the model cannot read some of `text`, if that is so. `what` describes the text.
pub fn note(model: &Model, text: &str, what: &str) -> Option<String> {
    let is_unread = |text| model.unread_share(text) > UNMENTIONED_UNREAD_MAX;
    passages::split(text).iter().any(|it| is_unread(it.text)).then(|| {
        match is_legible(model, text) {
            true => complaint(model, &format!("part of {what}")),
            false => complaint(model, what),
        }
    })
}

pub fn complaint(model: &Model, what: &str) -> String {
    format!(
        "the embedding model cannot read {what}, so only words match there. For other languages, \
         start the server with {}",
        model.alternative()
    )
}
