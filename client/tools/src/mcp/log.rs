//! Messages for the operator. Hosts collect them from standard error.

use std::io::{self, Write};

use crate::base::terminal::escaped;

pub fn log(message: &str) {
    let _ = writeln!(io::stderr(), "{}", escaped(message));
}
