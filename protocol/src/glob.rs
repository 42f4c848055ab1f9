//! Glob matching for KEYS, SCAN and CONFIG GET.
//!
//! Source: the KEYS page and the behaviour of Redis's `stringmatchlen`, including unclosed classes
//! and trailing backslashes. The matcher backtracks only to the last `*`, so unlike Redis's
//! recursive one it always runs in O(pattern length * text length).

/// Returns whether all of `text` matches `pattern`. `*` matches any run of bytes, `?` matches any
/// byte, `[a-z]` and `[^a-z]` are classes, and `\` escapes the next byte. With `ignore_case`, ASCII
/// letters match either case.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8], ignore_case: bool) -> bool {
    if text.is_empty() {
        // As in Redis, only the empty pattern matches the empty text, not even `*`. KEYS and SCAN
        // special-case a single `*` and do not call this.
        return pattern.is_empty();
    }
    let (mut p, mut t) = (0, 0);
    // The backtracking point: on a mismatch, retry from the last `*`, one byte further into the
    // text.
    let mut resume: Option<(usize, usize)> = None;
    loop {
        if pattern.get(p) == Some(&b'*') {
            p += 1;
            if p == pattern.len() {
                return true;
            }
            resume = Some((p, t));
            continue;
        }
        if t == text.len() {
            return p == pattern.len();
        }
        match step(&pattern[p..], text[t], ignore_case) {
            Some(used) => (p, t) = (p + used, t + 1),
            None => match resume {
                Some((star, from)) => {
                    // Charge fuel only for long patterns. With a short one, the cost is
                    // proportional to the text, which was already charged for when it was read.
                    if pattern.len() > 64 {
                        crate::fuel::burn(pattern.len() / 16);
                    }
                    (p, t) = (star, from + 1);
                    resume = Some((star, from + 1));
                }
                None => return false,
            },
        }
    }
}

/// Matches the first element of `pattern` (not a `*`) against `byte`. Returns the element's length
/// on a match.
fn step(pattern: &[u8], byte: u8, ignore_case: bool) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', class @ ..] => {
            let (matched, used) = class_matches(class, byte, ignore_case);
            matched.then_some(used + 1)
        }
        [b'\\', literal, ..] => same(*literal, byte, ignore_case).then_some(2),
        [literal, ..] => same(*literal, byte, ignore_case).then_some(1),
    }
}

/// Matches `byte` against a class, starting after its `[`. Also returns the class's length,
/// including `]`. An unclosed class extends to the end of the pattern.
fn class_matches(class: &[u8], byte: u8, ignore_case: bool) -> (bool, usize) {
    let negated = class.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    loop {
        match class[at..] {
            [] => break,
            [b']', ..] => {
                at += 1;
                break;
            }
            [b'\\', literal, ..] => {
                found |= literal == byte;
                at += 2;
            }
            [from, b'-', to, ..] => {
                found |= in_range(from, to, byte, ignore_case);
                at += 3;
            }
            [literal, ..] => {
                found |= same(literal, byte, ignore_case);
                at += 1;
            }
        }
    }
    (found != negated, at)
}

fn in_range(from: u8, to: u8, byte: u8, ignore_case: bool) -> bool {
    let fold = |b: u8| if ignore_case { b.to_ascii_lowercase() } else { b };
    // The bounds may come in either order.
    let (low, high) = if from <= to { (from, to) } else { (to, from) };
    (fold(low)..=fold(high)).contains(&fold(byte))
}

fn same(a: u8, b: u8, ignore_case: bool) -> bool {
    a == b || ignore_case && a.eq_ignore_ascii_case(&b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_redis_matches_them() {
        let rows = [
            ("", "", true),
            ("", "a", false),
            ("*", "", false),
            ("**", "", false),
            ("**", "abc", true),
            ("a*", "abc", true),
            ("*c", "abc", true),
            ("a*c", "abd", false),
            ("a*b*c", "aXbXbXc", true),
            ("?", "", false),
            ("a?c", "abc", true),
            ("h[ae]llo", "hello", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("[]a]", "a", false),
            ("[", "a", false),
            ("[^", "a", true),
            ("[a", "a", true),
            ("[a-", "-", true),
            ("[\\]]", "]", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("ab", "a", false),
            ("a", "ab", false),
            ("a*?", "a", false),
            ("*[0-9]", "key:7", true),
        ];
        for (pattern, text, wanted) in rows {
            assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes(), false),
                wanted,
                "{pattern} against {text}"
            );
        }
    }

    #[test]
    fn case_is_ignored_when_asked() {
        assert!(matches(b"MAX*", b"maxmemory", true));
        assert!(!matches(b"MAX*", b"maxmemory", false));
        assert!(matches(b"[A-C]x", b"bX", true));
    }

    #[test]
    fn hostile_patterns_stay_cheap() {
        let pattern = b"a*".repeat(5_000);
        let mut text = vec![b'a'; 20_000];
        assert!(matches(&pattern, &text, false));
        text.push(b'c');
        let pattern = [&b"a*".repeat(2_000)[..], b"b"].concat();
        assert!(!matches(&pattern, &text, false));
        assert!(!matches(&b"*?".repeat(50_000), b"short", false));
    }
}
