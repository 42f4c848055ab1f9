//! S3.
fn main() {}
