//! Recording and resolving merge conflicts.

/// Limits on the conflicts listed in a reply: their number, and the total size of their names.
const LISTED_MAX: usize = 1000;
const LISTED_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// The origin.
    Ours,
    /// The branch.
    Theirs,
}

/// The location of a conflict.
#[derive(Clone, Copy)]
pub(crate) enum ConflictLocation<'p> {
    Key,
    Field(&'p [u8]),
    Member(&'p [u8]),
    Path(&'p [u8]),
    Index,
}

/// A conflict, as reported in the reply.
pub(crate) struct Conflict {
    /// The name of a key or an index.
    pub(crate) name: Vec<u8>,
    pub(crate) kind: &'static str,
    pub(crate) part: Option<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct Conflicts {
    /// The side that wins, or `None` if a conflict aborts the merge.
    pub(crate) preferred: Option<Side>,
    /// ALLOWEQUAL: changes with the same result do not conflict.
    pub(crate) allows_equal: bool,
    pub(crate) count: u64,
    /// The first conflicts found, up to the reply's limits.
    pub(crate) listed: Vec<Conflict>,
    listed_bytes: usize,
}

impl Conflicts {
    /// Records a conflict, and returns the winning side. `is_equal` means that both results are the
    /// same.
    pub(crate) fn resolve(
        &mut self,
        name: &[u8],
        place: ConflictLocation<'_>,
        is_equal: bool,
    ) -> Side {
        if is_equal && self.allows_equal {
            return Side::Ours;
        }
        self.count += 1;
        if self.listed.len() < LISTED_MAX && self.listed_bytes < LISTED_BYTES_MAX {
            let (kind, part) = match place {
                ConflictLocation::Key => ("key", None),
                ConflictLocation::Field(field) => ("field", Some(field.to_vec())),
                ConflictLocation::Member(member) => ("member", Some(member.to_vec())),
                ConflictLocation::Path(path) => ("path", Some(path.to_vec())),
                ConflictLocation::Index => ("index", None),
            };
            self.listed_bytes += name.len() + part.as_ref().map_or(0, Vec::len);
            self.listed.push(Conflict { name: name.to_vec(), kind, part });
        }
        self.preferred.filter(|_| !is_equal).unwrap_or(Side::Ours)
    }
}
