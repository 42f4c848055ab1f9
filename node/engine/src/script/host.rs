//! The way from a running script to its host: `redis.call`, and the questions of our other functions.
//!
//! Lua's functions are made once and outlive every host. So a run lends its host to the thread, where they find it.

use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::Argv;
use mlua::Value;
use scoped_tls_hkt::{ReborrowMut, scoped_thread_local};

use super::Host;
use super::context::NOTICED_BYTES;
use super::native::Call;
use super::redis::{Arguments, error_text};
use super::reply::to_lua;
use super::thrown::Thrown;

/// The capacity that each buffer keeps from one run to the next.
const KEPT_BUFFER_BYTES: usize = 64 << 10;

/// The buffers for a command's arguments and its reply.
#[derive(Default)]
pub(super) struct Buffers {
    arguments: Arguments,
    reply: Vec<u8>,
}

impl Buffers {
    /// Gives back what a long command has made them grow by.
    pub(super) fn trim(&mut self) {
        for buffer in [&mut self.arguments.bytes, &mut self.reply] {
            buffer.clear();
            buffer.shrink_to(KEPT_BUFFER_BYTES);
        }
    }
}

/// The host and the buffers that a run lends to its thread.
struct Lent<'a>(&'a mut dyn Host, &'a mut Buffers);

impl<'a> ReborrowMut<'a> for Lent<'_> {
    type Result = Lent<'a>;

    fn reborrow_mut(&'a mut self) -> Lent<'a> {
        Lent(self.0, self.1)
    }
}

scoped_thread_local!(static mut LENT: for<'a> Lent<'a>);

/// Does `run` while scripts reach `host`.
pub(super) fn lend<R>(host: &mut dyn Host, buffers: &mut Buffers, run: impl FnOnce() -> R) -> R {
    LENT.set(Lent(host, buffers), run)
}

/// Whether a script runs on this thread.
pub(super) fn is_lent() -> bool {
    LENT.is_set()
}

/// Asks the host of the script that runs. Lua must not run meanwhile.
pub(super) fn ask<R>(question: impl FnOnce(&mut dyn Host) -> R) -> mlua::Result<R> {
    match LENT.is_set() {
        true => Ok(LENT.with(|Lent(host, _)| question(host))),
        false => Err(Thrown::End.into()),
    }
}

/// `redis.call` and, unless errors are to be raised, `redis.pcall`.
pub(super) fn command(call: &Call<'_>, raise: bool) -> mlua::Result<Value> {
    let Call { lua, context, args } = call;
    LENT.with(|Lent(host, Buffers { arguments, reply })| {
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
        // A number takes none of Lua's memory.
        if let [b':', digits @ .., b'\r', b'\n'] = &reply[..]
            && let Some(number) = parse_i64(digits)
        {
            return Ok(Value::Number(number as f64));
        }
        if raise && reply.first() == Some(&b'-') {
            let text = error_text(reply.strip_suffix(b"\r\n").unwrap_or(reply));
            return Err(Thrown::Reply { text, by_command: true }.into());
        }
        if reply.len() >= NOTICED_BYTES {
            host.check().map_err(|why| context.end(why))?;
        }
        context.unlimited(lua, 16 * reply.len() + 1024, || to_lua(lua, reply))
    })
}
