//! Reads the text files that operators write. They stay bytes, as in Redis, so comments may be in
//! any 8-bit encoding.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Size limit for text files, well above any configuration or certificate file.
const BYTES_MAX: u64 = 16 << 20;

/// Reads a text file, without its byte-order mark.
///
/// # Errors
/// The file is unreadable, too large or not text.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    read_all(File::open(path).map_err(|error| error.to_string())?)
}

/// Like [`read`], for an open file.
///
/// # Errors
/// As [`read`].
pub fn read_all(file: impl Read) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(format!("it is longer than {} MiB", BYTES_MAX >> 20));
    }
    // Such files could pass for a single comment, or give a wrong secret.
    if bytes.iter().take(4).any(|byte| *byte == 0) {
        return Err("it is UTF-16 or binary: save it as UTF-8 text".to_owned());
    }
    if !bytes.contains(&b'\n') && bytes.trim_ascii().contains(&b'\r') {
        return Err("its lines end with CR alone: save it with LF or CRLF".to_owned());
    }
    // Converting a file can add a second mark, which must not become part of a secret.
    let mut text = &bytes[..];
    while let Some(rest) = text.strip_prefix("\u{feff}".as_bytes()) {
        text = rest;
    }
    Ok(text.to_vec())
}

/// Decodes a file that must be UTF-8.
///
/// # Errors
/// Names the first invalid line.
pub fn decode(bytes: &[u8]) -> Result<&str, String> {
    str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        format!("line {line} is not UTF-8: save the file as UTF-8")
    })
}

/// Returns the trimmed lines with their numbers, except blank ones and `#` comments.
pub fn lines(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let all = (1..).zip(bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii));
    all.filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"))
}

/// Returns a diagnostic if `text` contains non-ASCII whitespace or a zero-width character.
pub fn diagnose_unicode_space(text: &str) -> Option<String> {
    let is_unseen = |letter| matches!(letter, '\u{200b}' | '\u{2060}' | '\u{feff}');
    let is_foreign =
        |letter: &char| !letter.is_ascii() && letter.is_whitespace() || is_unseen(*letter);
    let letter = text.chars().find(is_foreign)?;
    let name = match letter {
        '\u{a0}' => "no-break space",
        letter if is_unseen(letter) => "zero-width character",
        _ => "non-ASCII space",
    };
    let code = u32::from(letter);
    Some(format!(
        "it has a {name} (U+{code:04X}), as text from web pages does: replace it with a plain \
         space"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unicode_spaces_are_diagnosed() {
        let named = |text| diagnose_unicode_space(text).is_some_and(|why| why.contains("no-break"));
        assert!(named("port\u{a0}= 1"));
        assert!(diagnose_unicode_space("a\u{200b}b").is_some_and(|why| why.contains("U+200B")));
        assert_eq!(diagnose_unicode_space("ümlaut = '\t日本'"), None);
    }

    #[test]
    fn lines_are_the_same_however_they_were_saved() {
        for saved in [
            &b"# caf\xc3\xa9\nport 1\n"[..],
            b"\xef\xbb\xbf# caf\xc3\xa9\r\nport 1\r\n",
            b" # caf\xe9\n\tport 1",
            b"\xef\xbb\xbf\xef\xbb\xbf# a\nport 1",
        ] {
            let bytes = read_all(saved).expect("text");
            assert_eq!(lines(&bytes).collect::<Vec<_>>(), [(2, &b"port 1"[..])]);
        }
    }

    #[test]
    fn other_encodings_are_named_and_not_guessed() {
        let refusal = |bytes: &[u8]| read_all(bytes).expect_err("not text");
        for text in ["\u{feff}# a\nport 1", "# a\nport 1"] {
            for word in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(word).collect();
                assert!(refusal(&bytes).contains("UTF-16"));
            }
        }
        assert!(refusal(b"# a\rrequirepass x\r").contains("CR alone"));
        assert!(decode(b"a\ncaf\xe9").expect_err("Latin-1").starts_with("line 2 is not UTF-8"));
    }

    #[test]
    fn an_endless_file_is_rejected() {
        assert!(read(Path::new("/dev/zero")).expect_err("endless").contains("longer than"));
    }
}
