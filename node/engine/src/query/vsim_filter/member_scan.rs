//! Finds one member in the text of a JSON object, without parsing or validating the others.

use cairn_protocol::number::parse_i64;

use super::{Value, number};

/// Returns the member `name`, or `Some(None)` if it is missing. Returns `None` if it takes a parser
/// to tell. The result is arbitrary for invalid JSON.
pub(super) fn find<'a>(text: &'a [u8], name: &[u8]) -> Option<Option<Value<'a>>> {
    let (mut scanner, mut found) = (Scanner(text), None);
    scanner.eat(b'{')?;
    loop {
        let key = scanner.plain_string()?;
        scanner.eat(b':')?;
        if key != name {
            scanner.skip_value()?;
        } else if found.replace(scanner.value()?).is_some() {
            return None;
        }
        if scanner.eat(b',').is_none() {
            return scanner.eat(b'}').map(|()| found);
        }
    }
}

struct Scanner<'a>(&'a [u8]);

impl<'a> Scanner<'a> {
    /// Skips whitespace, and then `byte` if it is next.
    #[inline]
    fn eat(&mut self, byte: u8) -> Option<()> {
        self.0 = self.0.trim_ascii_start();
        self.0.strip_prefix(&[byte]).map(|rest| self.0 = rest)
    }

    #[inline]
    fn take_until(&mut self, ends: impl Fn(u8) -> bool) -> Option<&'a [u8]> {
        self.0.split_off(..self.0.iter().position(|byte| ends(*byte))?)
    }

    /// Reads a string that has no escapes.
    #[inline]
    fn plain_string(&mut self) -> Option<&'a [u8]> {
        self.eat(b'"')?;
        let text = self.take_until(|byte| matches!(byte, b'"' | b'\\'))?;
        self.eat(b'"').map(|()| text)
    }

    /// Reads a scalar, or a non-empty array of them.
    #[inline]
    fn value(&mut self) -> Option<Value<'a>> {
        if self.eat(b'[').is_none() {
            return self.scalar();
        }
        let mut values = vec![self.scalar()?];
        while self.eat(b',').is_some() {
            values.push(self.scalar()?);
        }
        self.eat(b']').map(|()| Value::List(values))
    }

    #[inline]
    fn scalar(&mut self) -> Option<Value<'a>> {
        self.0 = self.0.trim_ascii_start();
        if self.0.starts_with(b"\"") {
            return self.plain_string().map(|text| Value::Text(text.into()));
        }
        Some(match self.take_until(|byte| matches!(byte, 0..=b' ' | b',' | b']' | b'}'))? {
            b"null" => Value::Null,
            b"true" => Value::Number(1.0),
            b"false" => Value::Number(0.0),
            b"-0" => return None,
            text => Value::Number(parse_i64(text).map(|it| it as f64).or_else(|| number(text))?),
        })
    }

    /// Skips to the comma or brace after a value.
    fn skip_value(&mut self) -> Option<()> {
        let mut depth = 0usize;
        loop {
            match *self.0.first()? {
                b',' | b'}' | b']' if depth == 0 => return Some(()),
                b'}' | b']' => depth -= 1,
                b'{' | b'[' => depth += 1,
                b'"' => loop {
                    self.0 = &self.0[1 + memchr::memchr2(b'"', b'\\', self.0.get(1..)?)?..];
                    if self.0[0] == b'"' {
                        break;
                    }
                    self.0 = &self.0[1..];
                },
                _ => {}
            }
            self.0 = &self.0[1..];
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::base::seeded_rng::SeededRng;
    use crate::query::vsim_filter::Condition;

    #[test]
    fn a_scan_never_rules_out_a_match() {
        const KEYS: &str = r#""a" "b" "ab" "c" "\u0061""#;
        const VALUES: &str = r#"1 0 -0 2.5 0.1 1e2 18446744073709551615 true false null "x" "1" "" "\u0078" "\\" "\",\"a\":1" "}" [] [1,"x"] [0.1,0.1] [[1]] {} {"a":1} [{"a":"]"}]"#;
        const FILTERS: &str =
            ".a|!.a|.a==1|.a=='x'|.a==0.1|.a>.b|'x' in .a|0.1 in .a|.a==null|1/.a>0|1";
        let seed = 1;
        println!("seed {seed}");
        let (mut draws, mut counts) = (SeededRng::new(seed), [0; 2]);
        for _ in 0..3000 {
            let mut pick = |all: &'static str| {
                let word = all.split(' ').nth(draws.below(all.split(' ').count() as u64) as usize);
                format!("{0}{1}{0}", ["", " \n"][draws.below(2) as usize], word.unwrap())
            };
            let members = [(); 3].map(|()| format!("{}:{}", pick(KEYS), pick(VALUES)));
            let mut text = format!("{{{}}}", members.join(",")).into_bytes();
            let at = draws.below(text.len() as u64) as usize;
            match draws.below(8) {
                0 => text.truncate(at),
                1 => drop(text.remove(at)),
                _ => {}
            }
            for filter in FILTERS.split('|') {
                let condition = Condition::parse(filter.as_bytes()).unwrap();
                let (is_out, holds) =
                    (condition.rules_out(&text), condition.holds_when_parsed(&text).unwrap());
                assert!(!(is_out && holds), "{filter} on {}", text.escape_ascii());
                counts = [counts[0] + u32::from(is_out), counts[1] + u32::from(holds)];
            }
        }
        assert!(counts.iter().all(|count| *count > 3000), "{counts:?}");
    }
}
