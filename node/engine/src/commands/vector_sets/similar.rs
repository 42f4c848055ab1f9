//! VSIM and VLINKS.

use cairn_protocol::command::Args;
use cairn_protocol::number::parse_f64;
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Tree;

use super::{
    EF_RANGE, element_at, encode, parse_bounded_option, parse_vector, set_at, wrong_arity,
};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::ReadContext;
use crate::query::budget::Budget;
use crate::query::vsim_filter::Condition;
use crate::values::module::vector_search::{Candidates, Filter};
use crate::values::module::vector_set::{Element, VectorSet};
use crate::values::vectors::DEFAULT_EFFORT;

pub(super) struct AttributeFilter<'a> {
    pub(super) condition: &'a Condition<'a>,
    pub(super) budget: Budget,
}

impl Filter for AttributeFilter<'_> {
    fn takes(&mut self, element: &Element<'_>) -> Outcome<bool> {
        element
            .attributes()?
            .map_or(Ok(false), |json| self.condition.holds(&json, &mut self.budget))
    }

    fn candidates(&self, set: &Tree<'_>) -> cairn_store::Result<Option<Candidates>> {
        self.condition.candidates(set)
    }

    fn operands(&self) -> u64 {
        self.condition.operands
    }
}

#[derive(Default)]
struct Options<'a> {
    count: Option<u64>,
    effort: Option<u64>,
    /// EPSILON: return only scores of at least 1 minus this.
    epsilon: Option<f64>,
    condition: Option<Condition<'a>>,
    is_exact: bool,
    with_scores: bool,
    with_attributes: bool,
}

impl<'a> Options<'a> {
    fn parse(mut args: Args<'a>) -> Outcome<Options<'a>> {
        let mut options = Options::default();
        while !args.is_empty() {
            if args.keyword("WITHSCORES") {
                options.with_scores = true;
            } else if args.keyword("WITHATTRIBS") {
                options.with_attributes = true;
            } else if args.keyword("TRUTH") {
                options.is_exact = true;
            } else if let Some(count) = parse_bounded_option(&mut args, "COUNT", 1..=u64::MAX)? {
                options.count = Some(count);
            } else if let Some(effort) = parse_bounded_option(&mut args, "EF", EF_RANGE)? {
                options.effort = Some(effort);
            } else if let Some(text) = args.keyword_with_value("EPSILON") {
                let epsilon = parse_f64(text).filter(|it| *it > 0.0);
                options.epsilon = Some(epsilon.ok_or(Failure::reply("ERR invalid EPSILON"))?);
            } else if let Some(text) = args.keyword_with_value("FILTER") {
                options.condition = Some(Condition::parse(text)?);
            } else if !args.keyword("NOTHREAD")
                && parse_bounded_option(&mut args, "FILTER-EF", 1..=u64::MAX)?.is_none()
            {
                return Err(Failure::reply("ERR syntax error in VSIM command"));
            }
        }
        Ok(options)
    }

    fn search(
        &self,
        cx: &ReadContext<'_>,
        set: &VectorSet<'_>,
        vector: &[u8],
    ) -> Outcome<Vec<(f32, u32)>> {
        cx.check_element_budget(set.len())?;
        cx.check_scan_budget(set.len().saturating_mul(vector.len() as u64))?;
        let budget = cx.query_budget();
        let mut filter =
            self.condition.as_ref().map(|condition| AttributeFilter { condition, budget });
        let effort = (!self.is_exact).then_some(self.effort.unwrap_or(DEFAULT_EFFORT));
        let filter = filter.as_mut().map(|it| it as &mut dyn Filter);
        let mut found = set.nearest(vector, self.count.unwrap_or(10), effort, filter)?;
        found.retain(|(distance, _)| self.epsilon.is_none_or(|max| distance / 2.0 <= max as f32));
        Ok(found)
    }

    fn reply(
        &self,
        cx: &ReadContext<'_>,
        set: &VectorSet<'_>,
        found: &[(f32, u32)],
        w: &mut Writer<'_>,
    ) -> Outcome {
        let beside = usize::from(self.with_scores) + usize::from(self.with_attributes);
        let (is_mapped, start) = (beside > 0 && w.proto() == Proto::Resp3, w.position());
        if is_mapped {
            w.map(found.len())
        } else {
            w.array(found.len() * (1 + beside))
        }
        for &(distance, number) in found {
            let element = set.at(number)?;
            cx.check_copy_budget((w.position() - start) as u64 + element.len_bytes())?;
            w.bulk(&element.name()?);
            (is_mapped && beside > 1).then(|| w.array(beside));
            self.with_scores.then(|| w.double(1.0 - f64::from(distance) / 2.0));
            if self.with_attributes {
                match element.attributes()? {
                    Some(attributes) => w.bulk(&attributes),
                    None => w.null(),
                }
            }
        }
        Ok(())
    }
}

/// VSIM key (ELE element | FP32 blob | VALUES count number ...) [option ...]
pub(crate) fn vsim(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(set) = set_at(cx, &argv[1])? else {
        w.array(0);
        return Ok(());
    };
    let (mut args, format) = (Args::new(argv, 2), set.format);
    let vector = match args.keyword_with_value("ELE") {
        Some(name) => {
            set.get(name)?.ok_or(Failure::reply("ERR element not found in set"))?.vector()?
        }
        None => {
            let numbers = parse_vector(&mut args)?;
            // The query vector may already be reduced, for example if it came from VEMB.
            let is_reduced =
                numbers.len() == format.dimensions && numbers.len() != format.input_dimensions;
            encode(format, &numbers, format.input_dimensions > 0 && !is_reduced)?.into()
        }
    };
    let options = Options::parse(args)?;
    options.reply(cx, &set, &options.search(cx, &set, &vector)?, w)
}

/// VLINKS key element [WITHSCORES]. There is no HNSW graph, so this reports one level with the M
/// nearest neighbours.
pub(crate) fn vlinks(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut args = Args::new(argv, 3);
    let with_scores = args.keyword("WITHSCORES");
    args.expect_end().map_err(|_| wrong_arity("vlinks"))?;
    let Some((set, element)) = element_at(cx, &argv[1], &argv[2])? else {
        w.null();
        return Ok(());
    };
    let links = usize::from(set.format.links);
    let options = Options { count: Some(links as u64 + 1), with_scores, ..Options::default() };
    let mut found = options.search(cx, &set, &element.vector()?)?;
    found.retain(|(_, number)| *number != element.number);
    found.truncate(links);
    w.array(1);
    options.reply(cx, &set, &found, w)
}
