//! Pagination that bounds a tool's result, which consumes the model's context.

use crate::base::json::{Json, json};

pub const RESULT_BYTES_MAX: usize = 32 << 10;

/// A list that takes items while they fit.
#[derive(Default)]
pub struct Page {
    pub items: Vec<Json>,
    pub is_full: bool,
    bytes: usize,
}

impl Page {
    pub fn of(items: impl IntoIterator<Item = Json>) -> Page {
        let mut page = Page::default();
        items.into_iter().for_each(|item| page.push(item));
        page
    }

    /// The first item always fits, or a reader would never get past it.
    pub fn push(&mut self, item: Json) {
        self.bytes += item.to_string().len() + 1;
        self.is_full = self.bytes > RESULT_BYTES_MAX && !self.items.is_empty();
        if !self.is_full {
            self.items.push(item);
        }
    }

    /// The items under `name`, with `next_offset` if the page is full or `has_more`.
    pub fn finish(self, name: &str, offset: u32, has_more: bool) -> Json {
        let mut result = json!({name: self.items});
        if has_more || self.is_full {
            result["next_offset"] = json!(offset as usize + self.items.len());
        }
        result
    }
}
