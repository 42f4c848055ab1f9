//! Formats a parsed query for FT.EXPLAIN.

use super::ast::{AnnOptions, Knn, Node, NodeKind, Query, TagValue};

/// Output is truncated beyond this. Each line repeats its field names, so even a short query can
/// exceed it.
const TEXT_BYTES_MAX: usize = 16 << 20;

/// Prints a query's tree, one node per line, followed by its notes on lines starting with `#`.
/// FT.EXPLAINCLI returns the same lines plus an empty one.
pub(crate) fn explain(query: &Query) -> String {
    let mut tree = Tree::default();
    match &query.knn {
        None => tree.node(&query.root),
        Some(knn) => {
            let knn = nearest(knn);
            if query.root.kind == NodeKind::All {
                tree.line(&format!("VECTOR {{{knn}}}"));
            } else {
                tree.block("VECTOR", &format!(" => {{{knn}}}"), |tree| tree.node(&query.root));
            }
        }
    }
    if tree.is_full() {
        tree.line("# The tree is longer than 16 MiB, and the rest of its parts are left out.");
    }
    for note in &query.notes {
        tree.line(&format!("# {note}"));
    }
    tree.text
}

#[derive(Default)]
struct Tree {
    text: String,
    depth: usize,
}

impl Tree {
    fn is_full(&self) -> bool {
        self.text.len() > TEXT_BYTES_MAX
    }

    fn line(&mut self, line: &str) {
        self.text.extend(std::iter::repeat_n("  ", self.depth));
        self.text.push_str(line);
        self.text.push('\n');
    }

    /// Prints `name {`, the indented output of `inside`, and `}` followed by `behind`.
    fn block(&mut self, name: &str, behind: &str, inside: impl FnOnce(&mut Self)) {
        // RediSearch prints no space before the brace for these two.
        let blank = if name.ends_with("NOT") || name.ends_with("OPTIONAL") { "" } else { " " };
        self.line(&format!("{name}{blank}{{"));
        self.depth += 1;
        inside(self);
        self.depth -= 1;
        self.line(&format!("}}{behind}"));
    }

    fn node(&mut self, node: &Node) {
        if self.is_full() {
            return;
        }
        let (at, behind) = (fields(node), attributes(node));
        let mut leaf = |text: &str| self.line(&format!("{at}{text}{behind}"));
        match &node.kind {
            NodeKind::All => leaf("<WILDCARD>"),
            NodeKind::Nothing => leaf("<empty>"),
            NodeKind::Word { word, stem: None } => leaf(&print(word)),
            NodeKind::Word { word, stem: Some(stem) } => {
                self.block(&format!("{at}UNION"), &behind, |tree| {
                    tree.line(&format!("{at}{}", print(word)));
                    tree.line(&format!("{at}+{}(expanded)", print(stem)));
                    if stem != word {
                        tree.line(&format!("{at}{}(expanded)", print(stem)));
                    }
                });
            }
            NodeKind::Prefix(text) => leaf(&format!("PREFIX{{{}*}}", print(text))),
            NodeKind::Suffix(text) => leaf(&format!("SUFFIX{{*{}}}", print(text))),
            NodeKind::Infix(text) => leaf(&format!("INFIX{{*{}*}}", print(text))),
            NodeKind::Wildcard(text) => leaf(&format!("WILDCARD{{{}}}", print(text))),
            NodeKind::Fuzzy { word, .. } => leaf(&format!("FUZZY{{{}}}", print(word))),
            NodeKind::Phrase(words) => self.block(&format!("{at}EXACT"), &behind, |tree| {
                for word in words {
                    if !tree.is_full() {
                        tree.line(&format!("{at}{}", print(word)));
                    }
                }
            }),
            NodeKind::And(parts) => self.parts(&format!("{at}INTERSECT"), &behind, parts),
            NodeKind::Or(parts) => self.parts(&format!("{at}UNION"), &behind, parts),
            NodeKind::Not(part) => self.parts(&format!("{at}NOT"), &behind, [part.as_ref()]),
            NodeKind::Optional(part) => {
                self.parts(&format!("{at}OPTIONAL"), &behind, [part.as_ref()])
            }
            NodeKind::Tags { field, values } => {
                self.block(&format!("TAG:@{}", print(field)), &behind, |tree| {
                    values.iter().for_each(|value| tree.line(&tag(value)));
                });
            }
            NodeKind::Range { field, min, max } => {
                let sign = |inclusive| if inclusive { "<=" } else { "<" };
                leaf(&format!(
                    "NUMERIC {{{:.6} {} @{} {} {:.6}}}",
                    min.value,
                    sign(min.inclusive),
                    print(field),
                    sign(max.inclusive),
                    max.value
                ));
            }
            NodeKind::Geo { field, lon, lat, radius, unit } => {
                let (field, unit) = (print(field), unit.name());
                leaf(&format!("GEO {field}:{{{lon:.6},{lat:.6} --> {radius:.6} {unit}}}"));
            }
            NodeKind::Missing { field } => leaf(&format!("ISMISSING{{{}}}", print(field))),
            NodeKind::VectorRange { field, radius, param, distance_as, effort, .. } => {
                let distance = distance_as.as_ref();
                leaf(&format!(
                    "VECTOR {{Vectors that are within {radius} distance radius from `${}` in vector \
                     index associated with field @{}{}{}}}",
                    print(param),
                    print(field),
                    options(effort),
                    distance.map(|name| yields(name)).unwrap_or_default()
                ));
            }
        }
    }

    fn parts<'a>(&mut self, name: &str, behind: &str, parts: impl IntoIterator<Item = &'a Node>) {
        self.block(name, behind, |tree| parts.into_iter().for_each(|part| tree.node(part)));
    }
}

/// Formats a node's text fields as `@a|b:`.
fn fields(node: &Node) -> String {
    match node.fields.as_deref() {
        None => String::new(),
        Some([]) => "@NULL:".to_owned(),
        Some(fields) => {
            let names: Vec<_> = fields.iter().map(|name| print(name)).collect();
            format!("@{}:", names.join("|"))
        }
    }
}

/// Formats a node's attributes as ` => { $weight: 2; }`.
fn attributes(node: &Node) -> String {
    let mut text = String::new();
    if node.weight != 1.0 {
        text += &format!("$weight: {}; ", node.weight);
    }
    if let Some(slop) = node.slop {
        text += &format!("$slop: {slop}; ");
    }
    if node.slop.is_some() || node.in_order.is_some() {
        text += &format!("$inorder: {}; ", node.in_order.unwrap_or(false));
    }
    if text.is_empty() { text } else { format!(" => {{ {text}}}") }
}

fn tag(value: &TagValue) -> String {
    let text = print(value.text());
    match value {
        TagValue::Exact(_) => text,
        TagValue::Prefix(_) => format!("PREFIX{{{text}*}}"),
        TagValue::Suffix(_) => format!("SUFFIX{{*{text}}}"),
        TagValue::Infix(_) => format!("INFIX{{*{text}*}}"),
        TagValue::Wildcard(_) => format!("WILDCARD{{{text}}}"),
    }
}

fn nearest(knn: &Knn) -> String {
    format!(
        "K={} nearest vectors to `${}` in vector index associated with field @{}{}{}",
        knn.k,
        print(&knn.param),
        print(&knn.field),
        options(&knn.effort),
        yields(&knn.distance_as)
    )
}

fn yields(name: &[u8]) -> String {
    format!(", yields distance as `{}`", print(name))
}

fn options(effort: &AnnOptions) -> String {
    let counts = [
        ("EF_RUNTIME", effort.ef_runtime),
        ("SEARCH_WINDOW_SIZE", effort.search_window_size),
        ("BATCH_SIZE", effort.batch_size),
    ];
    let mut text = String::new();
    for (name, count) in counts {
        if let Some(count) = count {
            text += &format!(", {name} = {count}");
        }
    }
    if let Some(epsilon) = effort.epsilon {
        text += &format!(", epsilon = {epsilon}");
    }
    text
}

fn print(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}
