//! On-disk formats, one submodule per kind of file. Little-endian; reserved bytes are zero.

pub mod backup;
pub mod log;
pub mod pool;
pub mod resume;
pub mod transfer;
