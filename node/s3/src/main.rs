//! `cairn-s3 URL` serves the requests of [`cairn_protocol::s3`] on standard input and output.
//!
//! It is a separate program so that building the server does not compile an S3 client.
#![forbid(unsafe_code)]

mod bucket;
mod config;
mod failure;

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::fd::AsFd;
use std::process::ExitCode;

use cairn_protocol::s3::{GREETING, Reply, Request};

use crate::bucket::Bucket;

const USAGE: &str = "usage: cairn-s3 s3://BUCKET/PREFIX
`cairn backup` and `cairn restore` run this program. Install it beside cairn, or in PATH.";

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).map(|word| word.into_string()).collect();
    let served = match &arguments[..] {
        [Ok(url)] if url.starts_with("s3://") => serve(url),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    let parent_left = [ErrorKind::UnexpectedEof, ErrorKind::BrokenPipe, ErrorKind::ConnectionReset];
    match served {
        Err(error) if !parent_left.contains(&error.kind()) => {
            eprintln!("cairn-s3: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn serve(url: &str) -> io::Result<()> {
    // `Stdout` would search every object for line ends.
    let mut output = BufWriter::new(File::from(io::stdout().as_fd().try_clone_to_owned()?));
    output.write_all(&GREETING)?;
    let bucket = match Bucket::open(url) {
        Ok(bucket) => bucket,
        Err(why) => return Reply::Failed(why).write(&mut output),
    };
    Reply::Done.write(&mut output)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        loop {
            // The runtime keeps running meanwhile, to notice connections that the server closes.
            let read = tokio::task::spawn_blocking(|| Request::read(&mut io::stdin().lock()));
            bucket.execute(read.await??).await.write(&mut output)?;
        }
    })
}
