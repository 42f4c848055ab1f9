//! Merges JSON objects member by member. Arrays are treated as single values.

use cairn_store::View;

use super::{ConflictLocation, Conflicts, MergeEdit, Side, Sides};
use crate::base::failure::Outcome;
use crate::values::equal::same_nodes;
use crate::values::json::{Document, Edits, JsonType, Node, push_step};

type Nodes<'d> = [Option<Node<'d>>; 3];

/// Merges documents whose roots are objects. Returns `None` otherwise.
pub(super) fn merge<'a>(
    view: &View<'a>,
    key: &[u8],
    sides: Sides<'_, 'a>,
    conflicts: &mut Conflicts,
) -> Outcome<Option<MergeEdit>> {
    let [base, ours, theirs] = sides.map(|it| it.map_or(Ok(None), |it| Document::open(view, it)));
    let (base, Some(ours), Some(theirs)) = (base?, ours?, theirs?) else { return Ok(None) };
    let roots =
        [base.as_ref().map(Document::root).transpose()?, Some(ours.root()?), Some(theirs.root()?)];
    let mut merger = Merger { key, path: b"$".to_vec(), edits: Edits::default(), conflicts };
    if !merger.objects(roots)? {
        return Ok(None);
    }
    Ok(Some(merger.edits.finish(&ours)?.map_or(MergeEdit::Keep, MergeEdit::Document)))
}

struct Merger<'m> {
    key: &'m [u8],
    path: Vec<u8>,
    edits: Edits<'static>,
    conflicts: &'m mut Conflicts,
}

impl Merger<'_> {
    /// Merges objects member by member. Returns false if the nodes are not objects. The base may be
    /// missing.
    fn objects(&mut self, nodes: Nodes<'_>) -> Outcome<bool> {
        let are_objects = nodes.iter().flatten().all(|node| node.kind() == JsonType::Object);
        let (true, [_, Some(object), Some(_)]) = (are_objects, nodes) else { return Ok(false) };
        for (name, members) in Node::zip_members(nodes)? {
            let len = push_step(&mut self.path, &name);
            if !self.objects(members)? && self.takes_theirs(members)? {
                match members {
                    [_, Some(ours), None] => self.edits.remove(&ours)?,
                    [_, ours, Some(theirs)] => self.edits.copy(&object, &name, ours, &theirs)?,
                    [_, None, None] => {}
                }
            }
            self.path.truncate(len);
        }
        Ok(true)
    }

    fn takes_theirs(&mut self, [base, ours, theirs]: Nodes<'_>) -> Outcome<bool> {
        if ours.or(theirs).is_none() || same(base, theirs)? {
            return Ok(false);
        }
        let place = ConflictLocation::Path(&self.path);
        Ok(same(base, ours)?
            || self.conflicts.resolve(self.key, place, same(ours, theirs)?) == Side::Theirs)
    }
}

fn same<'d>(a: Option<Node<'d>>, b: Option<Node<'d>>) -> cairn_store::Result<bool> {
    a.zip(b).map_or(Ok(a.or(b).is_none()), |(a, b)| same_nodes(&a, &b))
}
