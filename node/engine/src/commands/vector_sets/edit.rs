//! Adding, changing and removing elements.

use cairn_protocol::command::Args;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::{Argv, Writer};

use super::{
    EF_RANGE, dimension_mismatch, encode, invalid_vector, parse_bounded_option, parse_vector,
    wrong_arity,
};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::values::module::ModuleType;
use crate::values::module::quantized::{Quantization, VectorFormat};
use crate::values::module::vector_set::body;

const QUANTIZATIONS: [(&str, Quantization); 3] =
    [("NOQUANT", Quantization::Float), ("Q8", Quantization::Byte), ("BIN", Quantization::Bit)];

/// VADD key [REDUCE dimensions] vector element [CAS] [NOQUANT | Q8 | BIN] [EF effort] [SETATTR json] [M links]
pub(crate) fn vadd(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut args = Args::new(argv, 2);
    let reduced = args.keyword_with_value("REDUCE").map(|it| parse_u64(it).unwrap_or(0));
    let numbers = parse_vector(&mut args)?;
    let (dimensions, input) =
        reduced.map_or((numbers.len() as u64, 0), |it| (it, numbers.len() as u64));
    let mut format = VectorFormat::from_words([dimensions, input, Quantization::Byte as u64, 16])
        .ok_or_else(invalid_vector)?;
    let (name, mut attributes) = (args.take().map_err(|_| wrong_arity("vadd"))?, None);
    while !args.is_empty() {
        if let Some((_, quantization)) = QUANTIZATIONS.iter().find(|it| args.keyword(it.0)) {
            format.quantization = *quantization;
        } else if let Some(links) = parse_bounded_option(&mut args, "M", 4..=4096)? {
            format.links = links as u16;
        } else if let Some(given) = args.keyword_with_value("SETATTR") {
            attributes = Some(given);
        } else if !args.keyword("CAS") && parse_bounded_option(&mut args, "EF", EF_RANGE)?.is_none()
        {
            return Err(Failure::reply("ERR invalid option after element"));
        }
    }
    let (key, mut kept) = (cx.key(&argv[1]), None);
    cx.read_module(&key, |value| {
        let set = value.vectors()?;
        check_format(format, set.format, numbers.len())?;
        format = set.format;
        match (set.get(name)?, attributes) {
            (Some(old), None) => kept = old.attributes()?.map(|it| it.into_owned()),
            (Some(_), Some([])) => attributes = None,
            _ => {}
        }
        Ok(())
    })?;
    let body = body(encode(format, &numbers, reduced.is_some())?, attributes.or(kept.as_deref()));
    w.bool(cx.put_entry(&key, ModuleType::Vectors(format), name, &body)?);
    Ok(())
}

/// Checks that VADD repeats the options that the set was created with, as Redis requires.
fn check_format(requested: VectorFormat, own: VectorFormat, given: usize) -> Outcome {
    let [reduces, is_reduced] = [requested, own].map(|format| format.input_dimensions > 0);
    let fits = if is_reduced {
        reduces && requested.dimensions == own.dimensions
    } else {
        given == own.dimensions
    };
    Err(if requested.quantization != own.quantization {
        Failure::reply("ERR asked quantization mismatch with existing vector set")
    } else if requested.links != own.links {
        Failure::reply("ERR asked M value mismatch with existing vector set")
    } else if !fits {
        dimension_mismatch(given, own)
    } else if reduces != is_reduced {
        Failure::reply("ERR cannot add projection to existing set without projection")
    } else {
        return Ok(());
    })
}

/// VREM key element
pub(crate) fn vrem(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    cx.read_module(&key, |value| value.vectors().map(drop))?;
    w.bool(cx.remove_entry(&key, &argv[2])?);
    Ok(())
}

/// VSETATTR key element json
pub(crate) fn vsetattr(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, name) = (cx.key(&argv[1]), &argv[2]);
    let found = cx
        .read_module(&key, |value| {
            let Some(element) = value.vectors()?.get(name)? else { return Ok(None) };
            Ok(Some((value.shape, element.vector()?.into_owned())))
        })?
        .flatten();
    w.bool(found.is_some());
    if let Some((shape, vector)) = found {
        cx.put_entry(&key, shape, name, &body(vector, argv.get(3).filter(|it| !it.is_empty())))?;
    }
    Ok(())
}
