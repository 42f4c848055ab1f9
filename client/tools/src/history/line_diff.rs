//! Line-based diff and three-way merge.

/// Maximum size of a text for a line-based diff or merge.
pub const TEXT_BYTES_MAX: usize = 256 << 10;
/// Diffing may take time quadratic in the number of lines.
const LINES_MAX: usize = 5000;

fn is_within_limits(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && text.lines().count() <= LINES_MAX
}

/// Returns the hunks of a unified diff, if the values are multi-line text.
pub fn patch(old: &[u8], new: &[u8]) -> Option<String> {
    let (old, new) = (str::from_utf8(old).ok()?, str::from_utf8(new).ok()?);
    (old.contains('\n') && is_within_limits(old) && is_within_limits(new)).then(|| {
        let patch = diffy::DiffOptions::new().set_context_len(1).create_patch(old, new).to_string();
        patch.split_inclusive('\n').skip_while(|line| !line.starts_with("@@")).collect()
    })
}

/// Three-way merge. Returns `None` if the changes conflict.
pub fn merge(base: Option<&str>, ours: &str, theirs: &str) -> Option<String> {
    if ours == theirs {
        return Some(ours.to_owned());
    }
    // Normalize the final newline, so that appending does not count as changing the last line.
    let lacks_end = |text: &str| !text.is_empty() && !text.ends_with('\n');
    let ended = |text: &str| format!("{text}{}", if lacks_end(text) { "\n" } else { "" });
    let [old, own, new] = [base?, ours, theirs].map(ended);
    let mut merged = match new.strip_prefix(&old) {
        // Agents append to their notes. If both sides appended, concatenate the additions.
        Some(added) if own.starts_with(&old) && own != new => own + added,
        _ if [&old, &own, &new].iter().all(|it| is_within_limits(it)) => {
            diffy::merge(&old, &own, &new).ok()?
        }
        _ => return None,
    };
    if lacks_end(if lacks_end(ours) == lacks_end(base?) { theirs } else { ours }) {
        merged.pop();
    }
    (merged.len() <= TEXT_BYTES_MAX).then_some(merged)
}
