//! Splitting and normalizing the values of TAG fields.

use super::lowercase::lower_case;

/// How a TAG field splits and normalizes its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TagRules {
    /// The tag separator. With `None`, the default for JSON, each string is a single tag.
    pub(crate) separator: Option<u8>,
    /// Whether `Red` and `red` are distinct tags.
    pub(crate) case_sensitive: bool,
}

impl TagRules {
    /// Splits a text into normalized tags, including empty ones.
    pub(crate) fn split(self, text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        text.split(move |&byte| Some(byte) == self.separator).map(move |tag| self.normal_form(tag))
    }

    /// Trims a tag and normalizes its case.
    pub(crate) fn normal_form(self, tag: &[u8]) -> Vec<u8> {
        self.case(tag.trim_ascii())
    }

    /// Lowercases `text`, unless the field is case-sensitive.
    pub(crate) fn case(self, text: &[u8]) -> Vec<u8> {
        if self.case_sensitive { text.to_vec() } else { lower_case(text) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_split_trimmed_and_lowered() {
        let tags = |separator, case_sensitive, text: &str| -> Vec<String> {
            let rules = TagRules { separator, case_sensitive };
            rules.split(text.as_bytes()).map(|tag| String::from_utf8(tag).unwrap()).collect()
        };
        assert_eq!(
            tags(Some(b','), false, " Hello World,É-1 ,,x"),
            ["hello world", "é-1", "", "x"]
        );
        assert_eq!(tags(Some(b';'), true, "A,b; C"), ["A,b", "C"]);
        assert_eq!(tags(None, false, " A, b "), ["a, b"]);
    }
}
