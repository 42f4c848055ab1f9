//! Selects among UDP sockets that share a port. Used only by the node, but lives here because it is
//! unsafe.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use libc::{
    BPF_A, BPF_ABS, BPF_ALU, BPF_B, BPF_JA, BPF_JGT, BPF_JMP, BPF_JSET, BPF_LD, BPF_MOD, BPF_RET,
    BPF_W, BPF_XOR,
};

/// Distributes QUIC packets among the `sockets` that share the port of `socket`, numbered in the
/// order of binding. A packet whose destination connection ID starts with `tag` and a byte N goes
/// to socket N modulo `sockets`. Any other goes to the first.
///
/// # Errors
/// The kernel does not support `SO_ATTACH_REUSEPORT_CBPF`.
pub fn select_by_connection_id(
    socket: BorrowedFd<'_>,
    tag: [u8; 3],
    sockets: u32,
) -> io::Result<()> {
    let jump = |code: u32, k, jt, jf| libc::sock_filter { code: code as u16, jt, jf, k };
    let step = |code, k| jump(code, k, 0, 0);
    let mut steps = [
        // The ID is at offset 6 of a long header and 1 of a short one (RFC 8999, section 5).
        step(BPF_LD | BPF_B | BPF_ABS, 0),
        jump(BPF_JMP | BPF_JSET, 0x80, 0, 2),
        step(BPF_LD | BPF_W | BPF_ABS, 6),
        step(BPF_JMP | BPF_JA, 1),
        step(BPF_LD | BPF_W | BPF_ABS, 1),
        step(BPF_ALU | BPF_XOR, u32::from_be_bytes([tag[0], tag[1], tag[2], 0])),
        jump(BPF_JMP | BPF_JGT, 0xff, 2, 0),
        step(BPF_ALU | BPF_MOD, sockets),
        step(BPF_RET | BPF_A, 0),
        step(BPF_RET, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: the descriptor is open, and the kernel copies the program and its steps, which both
    // outlive the call.
    let status = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_REUSEPORT_CBPF,
            (&raw const program).cast(),
            size_of_val(&program) as libc::socklen_t,
        )
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
