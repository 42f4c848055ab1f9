//! The first line of a script or library: `#!lua flags=no-writes`, `#!lua name=mylib`.

use cairn_protocol::resp::{Frames, Limits, RequestDecoder};

/// The flags that a script or function declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// Whether flags were declared. Scripts without a `#!lua` line get pre-Redis 7 behaviour.
    pub declared: bool,
    /// Whether the script is read-only.
    pub no_writes: bool,
    /// Whether the script may run when the server is out of memory.
    pub allow_oom: bool,
    /// Whether the script may run on stale data.
    pub allow_stale: bool,
    /// Whether the script must not run in a cluster.
    pub no_cluster: bool,
    /// Whether the script may access keys in different slots.
    pub allow_cross_slot_keys: bool,
}

impl Flags {
    const NAMES: [&'static str; 5] =
        ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    /// Returns the names of the flags that are set, in FUNCTION LIST's order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let set = [
            self.no_writes,
            self.allow_oom,
            self.allow_stale,
            self.no_cluster,
            self.allow_cross_slot_keys,
        ];
        Self::NAMES.into_iter().zip(set).filter_map(|(name, set)| set.then_some(name))
    }

    /// Sets the flag called `name`. Returns false if the name is unknown.
    pub(super) fn set(&mut self, name: &[u8]) -> bool {
        match name {
            b"no-writes" => self.no_writes = true,
            b"allow-oom" => self.allow_oom = true,
            b"allow-stale" => self.allow_stale = true,
            b"no-cluster" => self.no_cluster = true,
            b"allow-cross-slot-keys" => self.allow_cross_slot_keys = true,
            _ => return false,
        }
        true
    }
}

/// Returns a script's flags and its source after the shebang. The newline is kept, so that line
/// numbers in errors stay correct.
pub(super) fn parse_script(body: &[u8]) -> Result<(Flags, &[u8]), String> {
    if !body.starts_with(b"#!") {
        return Ok((Flags::default(), body));
    }
    let (words, source) = first_line(body).ok_or("ERR Invalid script shebang")?;
    let mut words = words.ok_or("ERR Invalid engine in script shebang")?.into_iter();
    let engine = words.next().unwrap_or_default();
    if engine != b"#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {}", text(&engine)));
    }
    let mut flags = Flags { declared: true, ..Flags::default() };
    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {}", text(&word)));
        };
        if names.is_empty() {
            continue;
        }
        for name in names.split(|&b| b == b',') {
            if !flags.set(name) {
                return Err(format!("ERR Unexpected flag in script shebang: {}", text(name)));
            }
        }
    }
    Ok((flags, source))
}

/// Returns a library's name and its source, in the same form as [`parse_script`].
pub(super) fn parse_library(code: &[u8]) -> Result<(String, &[u8]), String> {
    if !code.starts_with(b"#!") {
        return Err("ERR Missing library metadata".to_owned());
    }
    let (words, source) = first_line(code).ok_or("ERR Invalid library metadata")?;
    let mut words = words.ok_or("ERR Invalid library metadata")?.into_iter();
    let engine = words.next().unwrap_or_default();
    let mut name = None;
    for word in words {
        match word.split_at_checked(5) {
            Some((key, value)) if key.eq_ignore_ascii_case(b"name=") => {
                if name.replace(text(value)).is_some() {
                    return Err(
                        "ERR Invalid metadata value, name argument was given multiple times"
                            .to_owned(),
                    );
                }
            }
            _ => return Err(format!("ERR Invalid metadata value given: {}", text(&word))),
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if !is_valid_name(name.as_bytes()) {
        return Err("ERR Library names can only contain letters, numbers, or underscores(_) and \
                    must be at least one character long"
            .to_owned());
    }
    match engine.get(2..) {
        Some(engine) if engine.eq_ignore_ascii_case(b"lua") => Ok((name, source)),
        engine => Err(format!("ERR Engine '{}' not found", text(engine.unwrap_or_default()))),
    }
}

/// Returns whether `name` is a valid library or function name.
pub(super) fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|&b| b.is_ascii_alphanumeric() || b == b'_')
}

type Words = Vec<Vec<u8>>;

/// Splits the first line into words, quoted as in an inline request, and returns them with the
/// remaining source. The words are `None` for an unclosed quote. Returns `None` if there is no
/// newline.
fn first_line(body: &[u8]) -> Option<(Option<Words>, &[u8])> {
    let end = body.iter().position(|&b| b == b'\n')?;
    let mut frames = Frames::new();
    let line = &body[..=end];
    let decoded = RequestDecoder::new(Limits::AUTHENTICATED).decode(line, &mut frames, 1);
    let words = (decoded.is_ok() && !frames.is_empty())
        .then(|| frames.argv(0, line).iter().map(<[u8]>::to_vec).collect());
    Some((words, &body[end..]))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shebang_errors_match_redis() {
        let rows = [
            ("#!lua", "ERR Invalid script shebang"),
            ("#!lua flags=bad\n", "ERR Unexpected flag in script shebang: bad"),
            ("#!lua flags=no-writes,\n", "ERR Unexpected flag in script shebang: "),
            ("#!lua flags=NO-WRITES\n", "ERR Unexpected flag in script shebang: NO-WRITES"),
            ("#!lua name=x\n", "ERR Unknown lua shebang option: name=x"),
            ("#!python\n", "ERR Unexpected engine in script shebang: #!python"),
            ("#! lua\n", "ERR Unexpected engine in script shebang: #!"),
            ("#!lua \"x\n", "ERR Invalid engine in script shebang"),
        ];
        for (body, error) in rows {
            assert_eq!(parse_script(body.as_bytes()), Err(error.to_owned()), "{body}");
        }
    }

    #[test]
    fn flags_are_gathered_and_lines_keep_their_numbers() {
        let body = b"#!lua flags=no-writes,allow-stale \"flags=no-cluster\" flags=\nreturn 1";
        let (flags, source) = parse_script(body).unwrap();
        assert_eq!(source, b"\nreturn 1");
        assert_eq!(flags.names().collect::<Vec<_>>(), ["no-writes", "allow-stale", "no-cluster"]);
        assert!(flags.declared);
        assert_eq!(parse_script(b"return 1"), Ok((Flags::default(), &b"return 1"[..])));
    }
}
