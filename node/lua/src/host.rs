//! Calls from a running script to its host, such as `redis.call`.
//!
//! Native functions are created once and outlive every host, so each run puts its host in a scoped
//! thread-local.

use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::Argv;
use mlua::Value;
use scoped_tls_hkt::{ReborrowMut, scoped_thread_local};

use super::Host;
use super::context::POLL_THRESHOLD_BYTES;
use super::errors::Thrown;
use super::native::Call;
use super::redis::{Arguments, error_text};
use super::reply::to_lua;
use super::stack_arguments::StackArguments;

/// The capacity that each buffer keeps from one run to the next.
const RETAINED_BUFFER_BYTES: usize = 64 << 10;

/// The buffers for a command's arguments and its reply.
#[derive(Default)]
pub(super) struct Buffers {
    arguments: Arguments,
    reply: Vec<u8>,
}

impl Buffers {
    /// Shrinks the buffers after a large command.
    pub(super) fn trim(&mut self) {
        for buffer in [&mut self.arguments.bytes, &mut self.reply] {
            buffer.clear();
            buffer.shrink_to(RETAINED_BUFFER_BYTES);
        }
    }
}

/// The host and buffers of the current run.
struct HostScope<'a>(&'a mut dyn Host, &'a mut Buffers);

impl<'a> ReborrowMut<'a> for HostScope<'_> {
    type Result = HostScope<'a>;

    fn reborrow_mut(&'a mut self) -> HostScope<'a> {
        HostScope(self.0, self.1)
    }
}

scoped_thread_local!(static mut LENT: for<'a> HostScope<'a>);

/// Calls `run` with `host` as the thread's current host.
pub(super) fn enter<R>(host: &mut dyn Host, buffers: &mut Buffers, run: impl FnOnce() -> R) -> R {
    LENT.set(HostScope(host, buffers), run)
}

/// Whether a script is running on this thread.
pub(super) fn is_active() -> bool {
    LENT.is_set()
}

/// Calls `question` with the current host. It must not re-enter Lua.
pub(super) fn with_current<R>(question: impl FnOnce(&mut dyn Host) -> R) -> mlua::Result<R> {
    match LENT.is_set() {
        true => Ok(LENT.with(|HostScope(host, _)| question(host))),
        false => Err(Thrown::End.into()),
    }
}

/// Implements `redis.call` if `raise` is set, and `redis.pcall` otherwise.
pub(super) fn command(call: &Call<'_, StackArguments>, raise: bool) -> mlua::Result<Value> {
    let Call { lua, context, args } = call;
    LENT.with(|HostScope(host, Buffers { arguments, reply })| {
        if let Err(error) = arguments.fill(args, context) {
            return if raise { Err(error) } else { Thrown::of(&error).into_value(lua) };
        }
        reply.clear();
        // Most commands have few arguments.
        let mut few = [&b""[..]; 8];
        let many: Vec<&[u8]>;
        let argv = if arguments.ends.len() <= few.len() {
            few.iter_mut().zip(arguments.iter()).for_each(|(place, argument)| *place = argument);
            &few[..arguments.ends.len()]
        } else {
            many = arguments.iter().collect();
            &many
        };
        host.call(Argv::from(argv), context.proto(), reply);
        // Fast path: an integer reply needs no Lua allocation.
        if let [b':', digits @ .., b'\r', b'\n'] = &reply[..]
            && let Some(number) = parse_i64(digits)
        {
            return Ok(Value::Number(number as f64));
        }
        if raise && reply.first() == Some(&b'-') {
            let text = error_text(reply.strip_suffix(b"\r\n").unwrap_or(reply));
            return Err(Thrown::Reply { text, by_command: true }.into());
        }
        if reply.len() >= POLL_THRESHOLD_BYTES {
            host.check().map_err(|reason| context.abort(reason))?;
        }
        context.without_memory_limit(lua, 16 * reply.len() + 1024, || to_lua(lua, reply))
    })
}
