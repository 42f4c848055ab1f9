//! Reads the commands of an AOF.
//!
//! ```text
//! command:    *COUNT\r\n, then for each argument $LENGTH\r\n BYTES \r\n
//! annotation: #TEXT\r\n
//! ```
//!
//! A crash may leave the last command incomplete, or a MULTI without its EXEC. Both are discarded
//! entirely.

use std::io::{self, BufRead, Read};

use cairn_protocol::number::parse_u64;

/// Maximum length of a count, length or annotation line.
const LINE_BYTES_MAX: u64 = 1024;

/// A command and its arguments.
pub(super) type Command = Vec<Vec<u8>>;

/// An error while reading an AOF.
#[derive(Debug)]
pub(super) enum AofError {
    /// The file ends within a command or a transaction.
    Truncated,
    /// The bytes are not a valid command.
    Corrupt,
    Io(io::Error),
}

pub(super) struct AofReader<R> {
    from: R,
    read_bytes: u64,
    /// The end offset of the last complete command or transaction.
    pub(super) valid_bytes: u64,
}

impl<R: BufRead> AofReader<R> {
    /// Creates a reader. `offset` is the position of `from` in its file.
    pub(super) fn new(from: R, offset: u64) -> AofReader<R> {
        AofReader { from, read_bytes: offset, valid_bytes: offset }
    }

    /// Reads the next command, or all commands of the next transaction. Returns `None` at EOF.
    pub(super) fn next_unit(&mut self) -> Result<Option<Vec<Command>>, AofError> {
        let is = |command: &Command, name: &[u8]| command[0].eq_ignore_ascii_case(name);
        let Some(first) = self.next_command()? else { return Ok(None) };
        let mut unit = Vec::new();
        if is(&first, b"MULTI") {
            loop {
                match self.next_command()?.ok_or(AofError::Truncated)? {
                    command if is(&command, b"EXEC") => break,
                    command => unit.push(command),
                }
            }
        } else {
            unit.push(first);
        }
        self.valid_bytes = self.read_bytes;
        Ok(Some(unit))
    }

    fn next_command(&mut self) -> Result<Option<Command>, AofError> {
        while self.peek()? == Some(b'#') {
            self.line()?;
        }
        if self.peek()?.is_none() {
            return Ok(None);
        }
        let mut command = Vec::new();
        for _ in 0..self.number(b'*')? {
            let (len, mut argument) = (self.number(b'$')?.saturating_add(2), Vec::new());
            // The buffer grows with the bytes read, not with the declared length.
            let read = self.from.by_ref().take(len).read_to_end(&mut argument);
            self.read_bytes += read.map_err(AofError::Io)? as u64;
            if (argument.len() as u64) < len {
                return Err(AofError::Truncated);
            }
            if !argument.ends_with(b"\r\n") {
                return Err(AofError::Corrupt);
            }
            argument.truncate(argument.len() - 2);
            command.push(argument);
        }
        if command.is_empty() { Err(AofError::Corrupt) } else { Ok(Some(command)) }
    }

    fn peek(&mut self) -> Result<Option<u8>, AofError> {
        Ok(self.from.fill_buf().map_err(AofError::Io)?.first().copied())
    }

    fn number(&mut self, marker: u8) -> Result<u64, AofError> {
        if self.peek()?.is_some_and(|byte| byte != marker) {
            return Err(AofError::Corrupt);
        }
        parse_u64(self.line()?[1..].trim_ascii_end()).ok_or(AofError::Corrupt)
    }

    fn line(&mut self) -> Result<Vec<u8>, AofError> {
        let mut line = Vec::new();
        let read = self.from.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        self.read_bytes += read.map_err(AofError::Io)? as u64;
        match line.last() {
            Some(b'\n') => Ok(line),
            _ if line.len() as u64 == LINE_BYTES_MAX => Err(AofError::Corrupt),
            _ => Err(AofError::Truncated),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `bytes` to the end. Returns the command count, the valid length and any error.
    fn read(bytes: &[u8]) -> (usize, u64, Option<AofError>) {
        let (mut reader, mut count) = (AofReader::new(bytes, 0), 0);
        loop {
            match reader.next_unit() {
                Ok(Some(unit)) => count += unit.len(),
                end => return (count, reader.valid_bytes, end.err()),
            }
        }
    }

    #[test]
    fn a_truncated_file_yields_only_complete_commands_and_transactions() {
        let command = "*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n";
        let whole = format!(
            "{command}*1\r\n$5\r\nMULTI\r\n{command}#TS:1\r\n{command}*1\r\n$4\r\nexec\r\n"
        );
        for len in 1..whole.len() {
            let (count, valid_bytes, error) = read(&whole.as_bytes()[..len]);
            let wanted = usize::from(len >= command.len());
            assert_eq!((count, valid_bytes), (wanted, (wanted * command.len()) as u64), "{len}");
            assert_eq!(matches!(error, Some(AofError::Truncated)), len != command.len(), "{len}");
        }
        assert!(matches!(read(whole.as_bytes()), (3, _, None)));
    }

    #[test]
    fn corruption_is_no_truncation_and_a_length_allocates_nothing() {
        for wrong in
            ["\0\0\0", "*0\r\n", "*x\r\n", "*1\r\n+a\r\n", "*1\r\n$1\r\nabc\r\n", "*1\r\n$-1\r\n"]
        {
            assert!(matches!(read(wrong.as_bytes()), (0, 0, Some(AofError::Corrupt))), "{wrong:?}");
        }
        let claim = format!("*{0}\r\n${0}\r\nx", u64::MAX);
        assert!(matches!(read(claim.as_bytes()), (0, 0, Some(AofError::Truncated))));
    }
}
