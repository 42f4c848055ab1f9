//! Reads text files in the encodings and line endings that editors produce.

use std::io::Read;
use std::path::Path;

/// Size limit for text files, well above any configuration or certificate file.
const BYTES_MAX: u64 = 16 << 20;

/// Reads and decodes a text file.
///
/// # Errors
/// The file is unreadable, too large or not text.
pub fn read(path: &Path) -> Result<String, String> {
    decode_lines(&read_bytes(path)?)
}

/// Like [`read`], but comment lines (starting with `#`) may be in any 8-bit encoding.
///
/// # Errors
/// As [`read`].
pub fn read_commented(path: &Path) -> Result<String, String> {
    decode_commented(&read_bytes(path)?)
}

/// Decodes text whose comment lines may be in any 8-bit encoding.
///
/// # Errors
/// There are invalid bytes outside comments.
pub fn decode_commented(bytes: &[u8]) -> Result<String, String> {
    decode_lines(bytes).or_else(|_| {
        let mut bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes).to_vec();
        let lines = bytes.split_mut(|byte| b"\r\n".contains(byte));
        for comment in lines.filter(|line| line.trim_ascii_start().starts_with(b"#")) {
            comment.fill(b'#');
        }
        decode_lines(&bytes)
    })
}

fn decode_lines(bytes: &[u8]) -> Result<String, String> {
    let why = |at| format!("byte {at} is not valid UTF-8 or UTF-16: save it in UTF-8");
    let text = decode(bytes).map_err(why)?;
    // Lines may end with a carriage return alone.
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// Reads a text file without decoding it.
///
/// # Errors
/// The file is unreadable or too large.
pub fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    read_all(std::fs::File::open(path).map_err(|error| error.to_string())?)
}

/// Like [`read_bytes`], for an open file.
///
/// # Errors
/// As [`read_bytes`].
pub fn read_all(file: impl Read) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    match bytes.len() as u64 > BYTES_MAX {
        true => Err(format!("it is longer than {} MiB", BYTES_MAX >> 20)),
        false => Ok(bytes),
    }
}

/// Decodes UTF-8, or UTF-16 as Windows tools write it, and strips the byte-order mark. The error is
/// the offset of the first invalid byte (0 for UTF-16).
pub fn decode(bytes: &[u8]) -> Result<String, usize> {
    let utf16 = |rest: &[u8], word: fn([u8; 2]) -> u16| {
        let words = rest.chunks_exact(2).map(|pair| word([pair[0], pair[1]]));
        let text: Result<String, _> = char::decode_utf16(words).collect();
        text.map_err(|_| 0)
    };
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => decode(rest).map_err(|at| at + 3),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // UTF-16 without a BOM: these files start with an ASCII character.
        [first, 0, ..] if *first != 0 => utf16(bytes, u16::from_le_bytes),
        [0, first, ..] if *first != 0 => utf16(bytes, u16::from_be_bytes),
        _ => std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| error.valid_up_to()),
    }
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
    fn text_is_read_however_it_was_saved() {
        let text = "port = 7000 # ümlaut\r\n";
        let wide =
            |word: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(word).collect::<Vec<_>>();
        let (little, big) = (wide(u16::to_le_bytes), wide(u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
        assert_eq!(decode(b"caf\xe9"), Err(3), "a legacy code page is not guessed");
    }

    #[test]
    fn an_endless_file_is_rejected() {
        assert!(read(Path::new("/dev/zero")).expect_err("endless").contains("longer than"));
    }
}
