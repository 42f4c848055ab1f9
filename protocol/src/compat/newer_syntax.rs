//! Forms of writes that were added after the commands themselves, and that old engine rules reject.

use crate::resp::Argv;

/// The compare conditions of SET and DELEX.
pub const COMPARISONS: [&str; 4] = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"];

fn is_one_of(argument: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| argument.eq_ignore_ascii_case(word.as_bytes()))
}

/// Replaces the command name in an FT.CREATE that copies a pre-version-4 index to another shard.
/// The marker is in the name because engines before 4 ignore the name but reject unknown options.
pub const CREATE_ASCII: &[u8] = b"FT.CREATE/1";
/// Like [`CREATE_ASCII`], for an index created with engine version 4 or later.
pub const CREATE_UNICODE: &[u8] = b"FT.CREATE/2";

/// The XADD options introduced in engine version 3. They precede the id; later arguments are data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct XAddNewerOptions {
    /// Whether KEEPREF, DELREF or ACKED is given.
    pub has_ref_policy: bool,
    /// The half-open argument range of IDMP or IDMPAUTO, for an idempotent producer.
    pub producer: Option<(usize, usize)>,
    /// The position of the id.
    pub id: usize,
}

impl XAddNewerOptions {
    /// Parses the options of XADD.
    #[must_use]
    pub fn of(argv: Argv<'_>) -> XAddNewerOptions {
        let mut add = XAddNewerOptions { id: 2, ..XAddNewerOptions::default() };
        // An ID does not start with a letter.
        while let Some(word @ [b'A'..=b'z', ..]) = argv.get(add.id) {
            let (at, is) = (add.id, |name: &str| word.eq_ignore_ascii_case(name.as_bytes()));
            let after = |values: usize| argv.len().min(at + 1 + values);
            add.id = match argv.get(at + 1) {
                next if is("MAXLEN") || is("MINID") => {
                    after(1 + usize::from(matches!(next, Some(b"~" | b"="))))
                }
                Some(_) if is("LIMIT") => after(1),
                Some(_) if is("IDMPAUTO") => add.producer.insert((at, after(1))).1,
                Some(_) if is("IDMP") => add.producer.insert((at, after(2))).1,
                _ if is("NOMKSTREAM") => after(0),
                _ if is_one_of(word, &REFERENCES) => {
                    add.has_ref_policy = true;
                    after(0)
                }
                _ => break,
            };
        }
        add
    }
}

/// The options that control consumer group references to removed entries.
const REFERENCES: [&str; 3] = ["KEEPREF", "DELREF", "ACKED"];

/// XTRIM with KEEPREF, DELREF or ACKED.
#[must_use]
pub fn has_reference_option(argv: Argv<'_>) -> bool {
    argv.iter().skip(2).any(|word| is_one_of(word, &REFERENCES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_xadd_end_at_its_id() {
        for (command, has_ref_policy, producer, id) in [
            ("XADD s 1-1 IDMP ACKED", false, None, 2),
            ("XADD s NOMKSTREAM MAXLEN ~ IDMP * ACKED v", false, None, 6),
            ("XADD s IDMP p i * f v", false, Some((2, 5)), 5),
            ("XADD s MINID 5 idmpauto p * f v", false, Some((4, 6)), 6),
            ("XADD s acked MAXLEN 3 * f v", true, None, 5),
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let found = XAddNewerOptions::of(Argv::from(&words[..]));
            assert_eq!(found, XAddNewerOptions { has_ref_policy, producer, id }, "{command}");
        }
    }
}
