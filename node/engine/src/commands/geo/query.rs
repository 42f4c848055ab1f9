//! Argument parsing for geo searches.

use cairn_protocol::WireError;
use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::resp::Argv;

use super::{DistanceUnit, take_position};
use crate::base::failure::{Failure, Outcome};
use crate::commands::zsets::find;
use crate::keyspace::ReadContext;
use crate::values::geo::{Area, Position, Shape};
use crate::values::zset::ZSet;

/// A parsed geo search and its output options.
pub(super) struct GeoQuery<'a, 'v> {
    /// The set to search, or `None` if the key does not exist.
    pub(super) set: Option<ZSet<'a>>,
    pub(super) area: Area,
    pub(super) unit: DistanceUnit,
    pub(super) order: Option<Direction>,
    pub(super) count: Option<u64>,
    /// ANY: stop as soon as there are enough matches.
    pub(super) any: bool,
    pub(super) with: ReplyFields,
    /// The key to store the result in.
    pub(super) destination: Option<&'v [u8]>,
    /// Whether to store distances as the scores (STOREDIST).
    pub(super) stores_distances: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Nearest,
    Farthest,
}

/// The WITHDIST, WITHHASH and WITHCOORD options.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ReplyFields {
    pub(super) distance: bool,
    pub(super) hash: bool,
    pub(super) position: bool,
}

impl ReplyFields {
    pub(super) fn count(self) -> usize {
        [self.distance, self.hash, self.position].into_iter().filter(|wanted| *wanted).count()
    }
}

/// A command's positional arguments and allowed options.
#[derive(Clone, Copy)]
struct CommandSyntax {
    /// Index of the source key argument.
    source: usize,
    centre: Centre,
    /// Whether the command accepts `STORE key` and `STOREDIST key`.
    may_store: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Centre {
    Position,
    Member,
    Options,
}

impl CommandSyntax {
    fn of(command: CommandId) -> CommandSyntax {
        let (source, centre, may_store) = match command {
            CommandId::GeoRadius => (1, Centre::Position, true),
            CommandId::GeoRadiusRo => (1, Centre::Position, false),
            CommandId::GeoRadiusByMember => (1, Centre::Member, true),
            CommandId::GeoRadiusByMemberRo => (1, Centre::Member, false),
            CommandId::GeoSearchStore => (2, Centre::Options, false),
            _ => (1, Centre::Options, false),
        };
        CommandSyntax { source, centre, may_store }
    }
}

/// The options parsed so far.
#[derive(Default)]
struct QueryBuilder<'v> {
    centre: Option<Position>,
    from: Option<CentreSource>,
    shape: Option<Shape>,
    unit: Option<DistanceUnit>,
    order: Option<Direction>,
    count: Option<u64>,
    any: bool,
    with: ReplyFields,
    destination: Option<&'v [u8]>,
    stores_distances: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CentreSource {
    Member,
    Position,
}

impl<'a, 'v> GeoQuery<'a, 'v> {
    /// Looks up the set and parses the arguments. Reports errors in the same order as Redis.
    pub(super) fn parse(
        cx: &mut ReadContext<'a>,
        command: CommandId,
        argv: Argv<'v>,
    ) -> Outcome<GeoQuery<'a, 'v>> {
        let form = CommandSyntax::of(command);
        let set = find(cx, &argv[form.source])?;
        let mut args = Args::new(argv, form.source + 1);
        let mut draft = QueryBuilder::default();
        match form.centre {
            Centre::Position => {
                draft.centre = Some(take_position(&mut args)?);
                draft.take_radius(&mut args)?;
            }
            // Without a set there are no results, so only the options are validated.
            Centre::Member if set.is_none() => args = Args::new(argv, form.source + 4),
            Centre::Member => {
                draft.centre = position_of(set.as_ref(), args.take()?)?;
                draft.take_radius(&mut args)?;
            }
            Centre::Options => {}
        }
        if command == CommandId::GeoSearchStore {
            draft.destination = argv.get(1);
        }
        while !args.is_empty() {
            draft.take(&mut args, command, form, set.as_ref())?;
        }
        draft.check(command, form, &argv[0])?;
        // Without a set, centre and shape may be missing. They are unused then.
        let centre = draft.centre.unwrap_or(Position { longitude: 0.0, latitude: 0.0 });
        let area = match draft.shape {
            Some(Shape::Polygon(vertices)) => Area::polygon(vertices),
            shape => Area { centre, shape: shape.unwrap_or(Shape::Circle { radius: 0.0 }) },
        };
        let QueryBuilder { order, count, any, with, destination, stores_distances, .. } = draft;
        Ok(GeoQuery {
            set,
            area,
            unit: draft.unit.unwrap_or(DistanceUnit::METRE),
            // COUNT without ANY returns the nearest matches, which requires sorting.
            order: order.or((count.is_some() && !any).then_some(Direction::Nearest)),
            count,
            any,
            with,
            destination,
            stores_distances,
        })
    }
}

impl<'v> QueryBuilder<'v> {
    /// Parses the next option.
    fn take(
        &mut self,
        args: &mut Args<'v>,
        command: CommandId,
        form: CommandSyntax,
        set: Option<&ZSet<'_>>,
    ) -> Outcome {
        let (searches, left) = (form.centre == Centre::Options, args.left());
        let is_polygon = matches!(self.shape, Some(Shape::Polygon(_)));
        if args.keyword("WITHDIST") {
            self.with.distance = true;
        } else if args.keyword("WITHHASH") {
            self.with.hash = true;
        } else if args.keyword("WITHCOORD") {
            self.with.position = true;
        } else if args.keyword("ANY") {
            self.any = true;
        } else if args.keyword("ASC") {
            self.order = Some(Direction::Nearest);
        } else if args.keyword("DESC") {
            self.order = Some(Direction::Farthest);
        } else if left > 1 && args.keyword("COUNT") {
            let count = u64::try_from(args.int()?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or(Failure::reply("ERR COUNT must be > 0"))?);
        } else if form.may_store
            && let Some(key) = args.keyword_with_value("STORE")
        {
            (self.destination, self.stores_distances) = (Some(key), false);
        } else if form.may_store
            && let Some(key) = args.keyword_with_value("STOREDIST")
        {
            (self.destination, self.stores_distances) = (Some(key), true);
        } else if command == CommandId::GeoSearchStore && args.keyword("STOREDIST") {
            self.stores_distances = true;
        } else if searches
            && self.from.is_none()
            && (is_polygon || self.shape.is_none())
            && left > 2
            && args.keyword("BYPOLYGON")
        {
            self.take_polygon(args)?;
        } else if is_polygon {
            // A polygon excludes a centre and any other shape.
            return Err(WireError::Syntax.into());
        } else if searches
            && self.from != Some(CentreSource::Position)
            && let Some(member) = args.keyword_with_value("FROMMEMBER")
        {
            self.from = Some(CentreSource::Member);
            self.centre = position_of(set, member)?;
        } else if searches
            && self.from != Some(CentreSource::Member)
            && left > 2
            && args.keyword("FROMLONLAT")
        {
            self.from = Some(CentreSource::Position);
            self.centre = Some(take_position(args)?);
        } else if searches
            && !matches!(self.shape, Some(Shape::Box { .. }))
            && left > 2
            && args.keyword("BYRADIUS")
        {
            self.take_radius(args)?;
        } else if searches
            && !matches!(self.shape, Some(Shape::Circle { .. }))
            && left > 3
            && args.keyword("BYBOX")
        {
            self.take_box(args)?;
        } else {
            return Err(WireError::Syntax.into());
        }
        Ok(())
    }

    fn take_radius(&mut self, args: &mut Args<'_>) -> Outcome {
        let radius = take_length(args, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(Failure::reply("ERR radius cannot be negative"));
        }
        let unit = DistanceUnit::parse(args.take()?)?;
        (self.unit, self.shape) =
            (Some(unit), Some(Shape::Circle { radius: radius * unit.metres }));
        Ok(())
    }

    fn take_box(&mut self, args: &mut Args<'_>) -> Outcome {
        let width = take_length(args, "ERR need numeric width")?;
        let height = take_length(args, "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(Failure::reply("ERR height or width cannot be negative"));
        }
        let unit = DistanceUnit::parse(args.take()?)?;
        let (width, height) = (width * unit.metres, height * unit.metres);
        (self.unit, self.shape) = (Some(unit), Some(Shape::Box { width, height }));
        Ok(())
    }

    fn take_polygon(&mut self, args: &mut Args<'_>) -> Outcome {
        let count = args.int().ok().and_then(|count| i32::try_from(count).ok());
        let count = count.ok_or(Failure::reply("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).unwrap_or(0);
        if count < 3 || args.left() / 2 < count {
            return Err(Failure::reply("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"));
        }
        let vertices = (0..count).map(|_| take_position(args)).collect::<Outcome<Vec<_>>>()?;
        (self.unit, self.shape) = (Some(DistanceUnit::METRE), Some(Shape::Polygon(vertices)));
        Ok(())
    }

    /// Checks that the options are compatible.
    fn check(&self, command: CommandId, form: CommandSyntax, name: &[u8]) -> Outcome {
        let searches = form.centre == Centre::Options;
        let is_polygon = matches!(self.shape, Some(Shape::Polygon(_)));
        let text = if self.destination.is_some() && self.with != ReplyFields::default() {
            let what = match command {
                CommandId::GeoSearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if searches && !is_polygon && (self.from.is_none() || self.shape.is_none()) {
            let what = match self.from {
                None => "FROMMEMBER or FROMLONLAT",
                Some(_) => "BYRADIUS and BYBOX",
            };
            let name = String::from_utf8_lossy(name);
            format!("ERR exactly one of {what} can be specified for {name}")
        } else if self.any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(WireError::Custom(text).into())
    }
}

fn take_length(args: &mut Args<'_>, error: &'static str) -> Outcome<f64> {
    args.float().map_err(|_| Failure::reply(error))
}

/// Returns a member's position, or `None` if the set does not exist.
fn position_of(set: Option<&ZSet<'_>>, member: &[u8]) -> Outcome<Option<Position>> {
    let Some(set) = set else { return Ok(None) };
    match set.score(member)? {
        Some(score) => Ok(Some(Position::of_score(score))),
        None => Err(Failure::reply("ERR could not decode requested zset member")),
    }
}
