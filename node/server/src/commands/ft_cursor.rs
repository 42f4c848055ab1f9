//! FT.CURSOR and its subcommands.

use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};

use super::Context;
use crate::clients::aggregate_cursors::Owner;

/// FT.CURSOR READ index id [COUNT rows] | FT.CURSOR DEL index id
pub(super) fn cursor(
    cx: &Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    let mut args = Args::new(argv, 1);
    let reads = args.keyword("READ");
    if !reads && !args.keyword("DEL") {
        return Err(WireError::Static(
            "ERR FT.CURSOR READ index id [COUNT rows], or FT.CURSOR DEL index id",
        ));
    }
    let owner = Owner { user: cx.session.user.name().to_vec(), index: args.take()?.to_vec() };
    let (id, mut count) = (args.uint()?, None);
    while reads && !args.is_empty() {
        if args.keyword("COUNT") {
            count = usize::try_from(args.uint()?).ok().filter(|count| *count > 0);
        } else if args.keyword("MAXIDLE") {
            // Ignore MAXIDLE, which redis-py repeats here. The value given to FT.AGGREGATE applies.
            args.take()?;
        } else {
            break;
        }
    }
    args.expect_end()?;
    let (cursors, node) = (&cx.shared.cursors, cx.shared.first_replica().status().node);
    let cursor = cursors.take(id, &owner, node, clock::now())?;
    match reads {
        true => cursors.read(cursor, count, clock::now(), w),
        false => w.ok(),
    }
    Ok(())
}
