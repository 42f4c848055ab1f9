//! The [partitions](crate::values::vectors) of an approximate field. They are built from the
//! field's codes in the same record, so a split reads no keys.

use cairn_store::{Edit, Result, StoreError, Tree};

use super::quantized_codes::{self, code_bytes};
use crate::index::definition::{Definition, FieldType, Source};
use crate::index::postings::DocId;
use crate::values::vectors::{Partitions, VectorId};

/// Partition element names start with this byte, then the field number.
const PARTITIONS: u8 = b'v';
/// Maximum vectors per document and field, since one write inserts them all.
const VECTORS_MAX: usize = 4096;

/// A vector field with an approximate index.
#[derive(Clone, Copy)]
pub(crate) struct Approximate {
    field: usize,
    pub(crate) partitions: Partitions,
}

impl Approximate {
    pub(crate) fn of(definition: &Definition, at: usize) -> Option<Approximate> {
        let field =
            definition.fields.get(at).filter(|it| it.described.is_approximate == Some(true))?;
        let FieldType::Vector(space) = field.kind else { return None };
        let (prefix, dimensions, metric) = ([PARTITIONS, at as u8], space.dimensions, space.metric);
        Some(Approximate { field: at, partitions: Partitions { prefix, dimensions, metric } })
    }

    pub(crate) fn all(definition: &Definition) -> impl Iterator<Item = Approximate> {
        (0..definition.fields.len()).filter_map(|at| Approximate::of(definition, at))
    }

    fn code_bytes(self) -> usize {
        code_bytes(self.partitions.dimensions)
    }

    fn source(self) -> impl Fn(&Tree<'_>, VectorId, &mut Vec<f32>) -> Result<()> {
        move |tree, id, out| {
            let len = self.code_bytes() as u64;
            let start = u64::from(id.part) * len;
            quantized_codes::read(tree, self.field, id.number, start..start + len)
                .map(|code| quantized_codes::decode(&code, out))
        }
    }

    /// Replaces or removes a document's codes, skipping vectors whose code and position are
    /// unchanged.
    pub(crate) fn put(self, edit: &mut Edit<'_>, number: DocId, new: Option<&[u8]>) -> Result<()> {
        let (old, source) =
            (quantized_codes::read(&edit.tree()?, self.field, number, 0..u64::MAX)?, self.source());
        for part in self.differing(&old, new.unwrap_or_default()) {
            self.partitions.remove(edit, VectorId { number, part }, &source)?;
        }
        quantized_codes::put(edit, &quantized_codes::head(self.field, number), new)?;
        self.differing(new.unwrap_or_default(), &old)
            .try_for_each(|part| self.partitions.insert(edit, VectorId { number, part }, &source))
    }

    /// Returns the positions at which `codes` differs from `others`.
    fn differing(self, codes: &[u8], others: &[u8]) -> impl Iterator<Item = u32> {
        let mut others = others.chunks(self.code_bytes());
        let each = codes.chunks(self.code_bytes()).zip(0..);
        each.filter_map(move |(code, part)| (others.next() != Some(code)).then_some(part))
    }
}

/// Rejects a document with too many vectors in a field.
pub(crate) fn admit(
    definition: &Definition,
    at: usize,
    codes: &[u8],
) -> std::result::Result<(), String> {
    match Approximate::of(definition, at) {
        Some(field) if codes.len() > VECTORS_MAX * field.code_bytes() => Err(format!(
            "field '{}' is APPROXIMATE, and takes at most {VECTORS_MAX} vectors of one document",
            definition.fields[at].name.escape_ascii()
        )),
        _ => Ok(()),
    }
}

/// Returns bounds on the bytes that partitions add and copy for a value of `bytes`.
pub(crate) fn maintenance_bytes(definition: &Definition, bytes: u64) -> (u64, u64) {
    Approximate::all(definition).fold((0, 0), |(added, copied), Approximate { partitions, .. }| {
        let vectors = match definition.source {
            Source::Hash => 1,
            // Each number in an array takes at least two bytes: a digit and a comma.
            Source::Json => (bytes / 2 / partitions.dimensions as u64).clamp(1, VECTORS_MAX as u64),
        };
        (
            added + vectors.div_ceil(8) * partitions.added_bytes(),
            copied + vectors * partitions.copied_bytes(),
        )
    })
}

/// Counts the elements of all partitions of an index.
pub(crate) fn count_elements(tree: &Tree<'_>) -> Result<u64> {
    Ok(tree.names_before(&[PARTITIONS + 1])?.saturating_sub(tree.names_before(&[PARTITIONS])?))
}

/// Verifies an index's partitions against its codes and describes the first inconsistency.
pub(crate) fn find_inconsistency(
    definition: &Definition,
    tree: &Tree<'_>,
) -> Result<Option<String>> {
    for it in Approximate::all(definition) {
        let wanted = quantized_codes::count(tree, it.field, it.partitions.dimensions)?;
        let fault = match it.partitions.check(tree, &it.source()) {
            Ok(vectors) if vectors == wanted => continue,
            Ok(vectors) => format!("{vectors} of its {wanted} vectors in partitions"),
            Err(StoreError::Corrupt(corruption)) => corruption.what,
            Err(error) => return Err(error),
        };
        return Ok(Some(format!(
            "has, in field '{}', {fault}",
            definition.fields[it.field].name.escape_ascii()
        )));
    }
    Ok(None)
}
