//! FT.SYNUPDATE and FT.SYNDUMP.

use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Store;

use crate::base::failure::{Failure, Outcome};
use crate::index::catalogue;
use crate::index::definition::with_synonyms;
use crate::keyspace::{ReadContext, WriteContext};
use crate::query::syntax::schema::Schema;
use crate::query::text::synonyms::Synonyms;
use crate::query::text::tokenizer::{MAX_WORD_BYTES, normal_form};

/// Size limit of an index's synonyms, which every search copies.
const SYNONYMS_BYTES_MAX: usize = 512 << 10;

/// FT.SYNUPDATE index group [SKIPINITIALSCAN] term [term ...]
pub(crate) fn update(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (index, _) = catalogue::find(&cx.store.view(), cx.db, &argv[1])?;
    let mut args = Args::new(argv, 3);
    args.keyword("SKIPINITIALSCAN");
    let is_fit = |it: &[u8]| {
        (1..=MAX_WORD_BYTES).contains(&it.len()) && !it.iter().any(u8::is_ascii_control)
    };
    if args.is_empty() || !argv.iter().skip(2).all(is_fit) {
        return Err(Failure::reply(
            "ERR a group needs a name and terms, each of 1 to 255 bytes without control characters",
        ));
    }
    let check_size = |bytes| match bytes <= SYNONYMS_BYTES_MAX {
        true => Ok(()),
        false => Err(Failure::reply("ERR the synonyms of an index are limited to 512 KiB")),
    };
    check_size(argv.total_bytes() + args.left() * argv[2].len())?;
    let terms: Vec<_> = argv.iter().skip(args.position()).map(normal_form).collect();
    let lines = index.definition.synonyms().with(&argv[2], &terms);
    check_size(lines.len())?;
    let encoded = with_synonyms(&index.encoded, Synonyms(&lines));
    cx.reserve(Store::cost(index.name.len() + 1, encoded.len() as u64))?;
    cx.change_indexes(&[&index.name], |store| {
        catalogue::put_definition(store, index.db, &index.name, &encoded)
    })?;
    w.ok();
    Ok(())
}

/// FT.SYNDUMP index
pub(crate) fn dump(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (index, _) = catalogue::find(&cx.view, cx.db, &argv[1])?;
    let pairs: Vec<_> = index.definition.synonyms().pairs().collect();
    let terms = || pairs.chunk_by(|one, next| one.0 == next.0);
    w.map(terms().count());
    for pairs in terms() {
        w.bulk(pairs[0].0);
        w.array(pairs.len());
        pairs.iter().for_each(|(_, group)| w.bulk(group));
    }
    Ok(())
}
