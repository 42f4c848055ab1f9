//! Encodes search replies in RESP2 and RESP3.

use std::collections::VecDeque;

use cairn_protocol::number::push_f64;
use cairn_protocol::resp::{Proto, Writer};

use crate::query::expression::{Value, print_number};
use crate::query::pipeline::{Row, row_bytes};
use crate::search::part::{Hit, SearchHits};
use crate::search::request::{Listing, Paging};

/// Writes the reply to FT.SEARCH.
pub(super) fn listing(listing: &Listing<'_>, all: &SearchHits, w: &mut Writer<'_>) {
    let is_mapped = w.proto() == Proto::Resp3;
    let has =
        [listing.with_scores, listing.with_payloads, listing.with_sort_keys, listing.has_content()];
    let each = 1 + has.into_iter().filter(|has| *has).count();
    begin(all.total, all.hits.len(), each, w);
    let label = |name: &str, w: &mut Writer<'_>| is_mapped.then(|| w.simple(name));
    for hit in &all.hits {
        is_mapped.then(|| w.map(each + 1));
        label("id", w);
        w.bulk(&hit.key);
        if listing.with_scores {
            label("score", w);
            w.double(hit.score);
        }
        if listing.with_payloads {
            label("payload", w);
            w.null();
        }
        if listing.with_sort_keys {
            label("sortkey", w);
            sort_key(hit, all.marks_numbers, w);
        }
        if listing.has_content() {
            label("extra_attributes", w);
            properties(&hit.properties, w);
        }
        label("values", w).inspect(|()| w.array(0));
    }
}

/// Writes the reply header. In RESP2, every result takes `each` elements.
fn begin(total: u64, results: usize, each: usize, w: &mut Writer<'_>) {
    if w.proto() == Proto::Resp2 {
        w.array(1 + results * each);
        return w.int(total as i64);
    }
    w.map(5);
    w.simple("attributes");
    w.array(0);
    w.simple("warning");
    w.array(0);
    w.simple("total_results");
    w.int(total as i64);
    w.simple("format");
    w.simple("STRING");
    w.simple("results");
    w.array(results);
}

fn sort_key(hit: &Hit, marks_numbers: bool, w: &mut Writer<'_>) {
    match &hit.sort_key {
        Value::Number(number) => {
            let mut text = vec![if marks_numbers { b'#' } else { b'$' }];
            push_f64(&mut text, *number);
            w.bulk(&text);
        }
        Value::Text(text) => w.bulk(&[b"$", &text[..]].concat()),
        Value::Null | Value::List(_) => w.null(),
    }
}

fn properties(row: &Row, w: &mut Writer<'_>) {
    w.map(row.len());
    for (name, property) in row {
        w.bulk(name);
        value(property, w);
    }
}

fn value(property: &Value, w: &mut Writer<'_>) {
    match property {
        Value::Null => w.null(),
        Value::Number(number) => w.bulk(print_number(*number).as_bytes()),
        Value::Text(text) => w.bulk(text),
        Value::List(values) => {
            w.array(values.len());
            values.iter().for_each(|element| value(element, w));
        }
    }
}

/// Writes a reply, followed by per-shard statistics for FT.PROFILE.
pub(super) fn profiled(
    parts: Option<&[SearchHits]>,
    elapsed_ms: f64,
    w: &mut Writer<'_>,
    reply: impl FnOnce(&mut Writer<'_>),
) {
    let Some(parts) = parts else { return reply(w) };
    let is_mapped = w.proto() == Proto::Resp3;
    if is_mapped {
        w.map(2);
        w.simple("Results");
    } else {
        w.array(2);
    }
    reply(w);
    is_mapped.then(|| w.simple("Profile"));
    w.map(2);
    w.simple("Shards");
    w.array(parts.len());
    for part in parts {
        w.map(3);
        w.simple("Warning");
        w.simple("None");
        w.simple("Iterators profile");
        w.map(3);
        w.simple("Query");
        w.bulk(&part.plan);
        w.simple("Counter");
        w.int(part.total as i64);
        w.simple("Number of reading operations");
        w.int(part.work as i64);
        w.simple("Result processors profile");
        w.array(0);
    }
    w.simple("Coordinator");
    w.map(1);
    w.simple("Total Coordinator time");
    w.double(elapsed_ms);
}

/// An aggregation's rows that the client has yet to fetch. They pin nothing in the pool.
#[derive(Debug)]
pub struct Pages {
    rows: VecDeque<Row>,
    total: usize,
    paging: Option<Paging>,
}

impl Pages {
    pub(super) fn new(mut rows: Vec<Row>, total: usize, paging: Option<Paging>) -> Pages {
        // Free the spare capacity left by LIMIT, since it is not charged to any budget.
        rows.shrink_to_fit();
        Pages { rows: rows.into(), total, paging }
    }

    /// Returns the rows' memory use.
    pub fn bytes(&self) -> u64 {
        self.rows.iter().map(|row| row_bytes(row)).sum()
    }

    /// Returns the cursor's idle timeout.
    pub fn idle_ms(&self) -> u64 {
        self.paging.map_or(0, |paging| paging.idle_ms)
    }

    /// Whether the next page is the last. `count` overrides the aggregation's page size.
    pub fn is_last_page(&self, count: Option<usize>) -> bool {
        self.rows.len() <= self.page_len(count)
    }

    fn page_len(&self, count: Option<usize>) -> usize {
        count.or(self.paging.map(|paging| paging.count)).unwrap_or(usize::MAX)
    }

    /// Writes the next page and `cursor`, or 0 after the last row.
    pub fn write_page(&mut self, count: Option<usize>, cursor: i64, w: &mut Writer<'_>) {
        let is_last = self.is_last_page(count);
        w.array(2);
        self.write(self.page_len(count), w);
        w.int(if is_last { 0 } else { cursor });
    }

    /// Writes all rows, as a single page if the aggregation requested a cursor.
    pub(crate) fn write_all(&mut self, w: &mut Writer<'_>) {
        match self.paging {
            Some(_) => self.write_page(Some(usize::MAX), 0, w),
            None => self.write(usize::MAX, w),
        }
    }

    fn write(&mut self, count: usize, w: &mut Writer<'_>) {
        let count = count.min(self.rows.len());
        begin(self.total as u64, count, 1, w);
        for row in self.rows.drain(..count) {
            if w.proto() == Proto::Resp2 {
                properties(&row, w);
                continue;
            }
            w.map(2);
            w.simple("extra_attributes");
            properties(&row, w);
            w.simple("values");
            w.array(0);
        }
    }

    /// Writes the reply to FT.HYBRID.
    pub(super) fn write_fused(&self, elapsed_ms: f64, w: &mut Writer<'_>) {
        w.map(4);
        w.simple("total_results");
        w.int(self.total as i64);
        w.simple("results");
        w.array(self.rows.len());
        self.rows.iter().for_each(|row| properties(row, w));
        w.simple("warnings");
        w.array(0);
        w.simple("execution_time");
        w.double(elapsed_ms);
    }
}
