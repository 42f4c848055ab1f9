//! Size limits on a peer's input.

/// Decoder limits. Exceeding one is a protocol error, which closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a bulk string (Redis: `proto-max-bulk-len`).
    pub max_bulk_bytes: usize,
    /// Maximum number of arguments in a request, or of elements in a reply.
    pub max_args: usize,
    /// Maximum length of an inline request or any other line.
    pub max_inline_bytes: usize,
    /// Maximum size of a whole request (Redis: `client-query-buffer-limit`).
    pub max_query_bytes: usize,
    /// Nesting depth of aggregates in a reply.
    pub max_depth: usize,
    /// If false, limit errors say `unauthenticated`, as Redis's do before AUTH.
    pub authenticated: bool,
}

impl Limits {
    /// Limits for an authenticated client: Redis's defaults.
    pub const AUTHENTICATED: Self = Self {
        max_bulk_bytes: 512 << 20,
        max_args: i32::MAX as usize,
        max_inline_bytes: 64 << 10,
        max_query_bytes: 1 << 30,
        max_depth: 128,
        authenticated: true,
    };

    /// Limits before AUTH: 10 arguments of 16 KiB, as in Redis.
    pub const UNAUTHENTICATED: Self =
        Self { max_bulk_bytes: 16384, max_args: 10, authenticated: false, ..Self::AUTHENTICATED };
}

impl Default for Limits {
    fn default() -> Self {
        Self::AUTHENTICATED
    }
}
