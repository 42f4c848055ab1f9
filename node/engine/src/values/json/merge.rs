//! Merge patches (RFC 7396), as edits.

use std::collections::{BTreeMap, BTreeSet};

use cairn_store::Result;

use super::binary_encoding::{self, HEADER_BYTES_MAX, Header, JsonType};
use super::document::Document;
use super::edit::{Edits, check_depth};
use super::node::Node;
use super::parse::EncodedValue;
use super::{BYTES_MAX, too_long};
use crate::base::failure::Outcome;

/// Adds the edits that merge `patch` into each target. If targets are nested, the outer one's patch
/// wins.
pub(crate) fn merge(edits: &mut Edits<'_>, targets: &[Node<'_>], patch: &EncodedValue) -> Outcome {
    if targets.len().saturating_mul(patch.bytes.len()) > BYTES_MAX {
        return Err(too_long());
    }
    let (document, mut targets) = (Document::of(&patch.bytes), targets.to_vec());
    targets.sort_unstable_by_key(Node::offset);
    let mut merged = BTreeSet::new();
    for target in &targets {
        check_depth(target, patch.depth)?;
        merge_node(edits, target, &document.root()?, &mut merged)?;
    }
    Ok(())
}

/// Merges a patch into one node. `merged` holds the offsets of nodes already patched, since
/// patching a node twice could add a duplicate member.
fn merge_node(
    edits: &mut Edits<'_>,
    target: &Node<'_>,
    patch: &Node<'_>,
    merged: &mut BTreeSet<usize>,
) -> Outcome {
    if !merged.insert(target.offset()) {
        return Ok(());
    }
    if target.kind() != JsonType::Object || patch.kind() != JsonType::Object {
        let mut bytes = Vec::new();
        write_without_nulls(patch, &mut bytes)?;
        return edits.replace(target, bytes.into());
    }
    let mut unmet = patch.members().collect::<Result<BTreeMap<_, _>>>()?;
    let mut members = target.members();
    while !unmet.is_empty()
        && let Some(member) = members.next()
    {
        let (name, old) = member?;
        match unmet.remove(&*name) {
            Some(new) if new.kind() == JsonType::Null => edits.remove(&old)?,
            Some(new) => merge_node(edits, &old, &new, merged)?,
            None => {}
        }
    }
    let mut added: Vec<_> =
        unmet.into_iter().filter(|(_, new)| new.kind() != JsonType::Null).collect();
    added.sort_by_key(|(_, new)| new.offset());
    for (name, new) in added {
        let mut member = Vec::new();
        binary_encoding::write_string(&name, &mut member);
        write_without_nulls(&new, &mut member)?;
        edits.push_member(target, member)?;
    }
    Ok(())
}

/// Appends the result of applying `patch` to a missing value: the patch without its null members.
fn write_without_nulls(patch: &Node<'_>, out: &mut Vec<u8>) -> Result<()> {
    if patch.kind() != JsonType::Object {
        return patch.write(out);
    }
    let (start, mut count) = (binary_encoding::begin(HEADER_BYTES_MAX, out), 0);
    for member in patch.members() {
        let (name, value) = member?;
        if value.kind() != JsonType::Null {
            binary_encoding::write_string(&name, out);
            write_without_nulls(&value, out)?;
            count += 1;
        }
    }
    let bytes = (out.len() - start - HEADER_BYTES_MAX) as u32;
    binary_encoding::end(start, HEADER_BYTES_MAX, Header::Object { bytes, count }, out);
    Ok(())
}
