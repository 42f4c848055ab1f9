//! Pagination that bounds a tool's result, which consumes the model's context.

use crate::base::json::{Json, json};

pub const RESULT_BYTES_MAX: usize = 32 << 10;

/// A list of items with a bounded total size.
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

    /// Adds an item if it fits. The first item is always accepted, so that pagination makes
    /// progress.
    pub fn push(&mut self, item: Json) {
        self.bytes += item.to_string().len() + 1;
        self.is_full = self.bytes > RESULT_BYTES_MAX && !self.items.is_empty();
        if !self.is_full {
            self.items.push(item);
        }
    }

    /// Returns an object with the items under `name`, plus `next_offset` if the page is full or
    /// `has_more` is set.
    pub fn finish(self, name: &str, offset: u32, has_more: bool) -> Json {
        let mut result = json!({name: self.items});
        if has_more || self.is_full {
            result["next_offset"] = json!(offset as usize + self.items.len());
        }
        result
    }
}
