//! Geospatial commands, on sorted sets. Use GEOSEARCH instead of GEORADIUS and its variants.

use cairn_protocol::number::push_f64;
use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{FromValue, List, read, unexpected};

/// Geographic coordinates, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Position {
    /// Degrees east, from -180 to 180.
    pub longitude: f64,
    /// Degrees north, from -85.05112878 to 85.05112878.
    pub latitude: f64,
}

/// A unit of distance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unit {
    /// Metres.
    #[default]
    Metres,
    /// Kilometres.
    Kilometres,
    /// Feet.
    Feet,
    /// Miles.
    Miles,
}

impl Unit {
    fn word(self) -> &'static str {
        match self {
            Self::Metres => "M",
            Self::Kilometres => "KM",
            Self::Feet => "FT",
            Self::Miles => "MI",
        }
    }
}

/// The centre of a search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Centre<'a> {
    /// A member of the set.
    Member(&'a [u8]),
    /// Explicit coordinates.
    Position(Position),
}

/// The shape and size of the search area.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reach {
    /// A circle of this radius.
    Radius(f64),
    /// A box of this width and height.
    Box(f64, f64),
}

/// Sort order, by distance from the centre.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GeoOrder {
    /// The nearest first.
    Nearest,
    /// The farthest first.
    Farthest,
}

/// The limit on search results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GeoCount {
    /// No limit.
    #[default]
    All,
    /// The first N in sort order, or the nearest N if no order is given.
    First(u64),
    /// Any N matches, which is faster.
    Any(u64),
}

/// A GEOSEARCH query.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct GeoSearch<'a> {
    /// The centre of the area.
    pub centre: Centre<'a>,
    /// The shape and size of the area.
    pub reach: Reach,
    /// The unit of `reach` and of returned distances.
    pub unit: Unit,
    /// The sort order.
    pub order: Option<GeoOrder>,
    /// The limit on results.
    pub count: GeoCount,
}

impl<'a> GeoSearch<'a> {
    /// Matches all members within the area, unsorted.
    #[must_use]
    pub fn new(centre: Centre<'a>, reach: Reach, unit: Unit) -> Self {
        Self { centre, reach, unit, order: None, count: GeoCount::All }
    }

    fn add_to(self, cmd: Cmd) -> Cmd {
        let cmd = match self.centre {
            Centre::Member(member) => cmd.arg("FROMMEMBER").arg(member),
            Centre::Position(place) => place.add_to(cmd.arg("FROMLONLAT")),
        };
        let cmd = match self.reach {
            Reach::Radius(radius) => cmd.arg("BYRADIUS").arg(number(radius)),
            Reach::Box(width, height) => cmd.arg("BYBOX").arg(number(width)).arg(number(height)),
        };
        let cmd = cmd.arg(self.unit.word());
        order_and_count(cmd, self.order, self.count)
    }
}

fn order_and_count(cmd: Cmd, order: Option<GeoOrder>, count: GeoCount) -> Cmd {
    let cmd = match order {
        None => cmd,
        Some(GeoOrder::Nearest) => cmd.arg("ASC"),
        Some(GeoOrder::Farthest) => cmd.arg("DESC"),
    };
    match count {
        GeoCount::All => cmd,
        GeoCount::First(count) => cmd.arg("COUNT").uint(count),
        GeoCount::Any(count) => cmd.arg("COUNT").uint(count).arg("ANY"),
    }
}

/// A GEOSEARCH query within a polygon, as in Valkey 9.0.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct GeoPolygon<'a> {
    /// The polygon's vertices, at least three.
    pub vertices: &'a [Position],
    /// The sort order, by distance from the centroid of the vertices.
    pub order: Option<GeoOrder>,
    /// The limit on results.
    pub count: GeoCount,
}

impl<'a> GeoPolygon<'a> {
    /// Matches all members within the polygon, unsorted.
    #[must_use]
    pub fn new(vertices: &'a [Position]) -> Self {
        Self { vertices, order: None, count: GeoCount::All }
    }

    fn add_to(self, cmd: Cmd) -> Cmd {
        let cmd = cmd.arg("BYPOLYGON").uint(self.vertices.len() as u64);
        let cmd = self.vertices.iter().fold(cmd, |cmd, vertex| vertex.add_to(cmd));
        order_and_count(cmd, self.order, self.count)
    }
}

impl Position {
    fn add_to(self, cmd: Cmd) -> Cmd {
        cmd.arg(number(self.longitude)).arg(number(self.latitude))
    }
}

impl FromValue for Position {
    fn from_value(value: Value) -> Result<Self, Error> {
        let (longitude, latitude) = FromValue::from_value(value)?;
        Ok(Self { longitude, latitude })
    }
}

/// A member returned by a search.
#[derive(Clone, Debug, PartialEq)]
pub struct GeoFound {
    /// The member's name.
    pub member: Vec<u8>,
    /// Distance from the centre, in the unit of the search.
    pub distance: f64,
    /// The member's coordinates.
    pub position: Position,
}

impl FromValue for GeoFound {
    fn from_value(value: Value) -> Result<Self, Error> {
        match value {
            Value::Array(items) if items.len() == 3 => {
                let mut items = items.into_iter();
                let mut next = || items.next().unwrap_or(Value::Null);
                let (member, distance) = (read(next())?, read(next())?);
                Ok(Self { member, distance, position: read(next())? })
            }
            other => unexpected("a member with its distance and position", &other),
        }
    }
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// GEOADD: returns the number of members added.
    pub async fn geoadd<M: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = (Position, M)>,
    ) -> Result<u64, Error> {
        let cmd = Cmd::new("GEOADD").arg(key);
        let members = members.into_iter();
        self.call(members.fold(cmd, |cmd, (place, member)| place.add_to(cmd).arg(member))).await
    }

    /// GEODIST: returns the distance between two members, or `None` if either is missing.
    pub async fn geodist(
        &self,
        key: impl AsRef<[u8]>,
        from: impl AsRef<[u8]>,
        to: impl AsRef<[u8]>,
        unit: Unit,
    ) -> Result<Option<f64>, Error> {
        self.call(Cmd::new("GEODIST").arg(key).arg(from).arg(to).arg(unit.word())).await
    }

    /// GEOPOS: returns each member's position (`None` if missing).
    pub async fn geopos(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<Position>>, Error> {
        self.call::<List<_>>(Cmd::new("GEOPOS").arg(key).args(members)).await.map(|list| list.0)
    }

    /// GEOHASH: returns each member's standard geohash (`None` if missing).
    pub async fn geohash(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<String>>, Error> {
        self.call::<List<_>>(Cmd::new("GEOHASH").arg(key).args(members)).await.map(|list| list.0)
    }

    /// GEOSEARCH: returns the members in an area.
    pub async fn geosearch(
        &self,
        key: impl AsRef<[u8]>,
        search: GeoSearch<'_>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let cmd = search.add_to(Cmd::new("GEOSEARCH").arg(key));
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// GEOSEARCH with WITHDIST and WITHCOORD.
    pub async fn geosearch_with_places(
        &self,
        key: impl AsRef<[u8]>,
        search: GeoSearch<'_>,
    ) -> Result<Vec<GeoFound>, Error> {
        let cmd = search.add_to(Cmd::new("GEOSEARCH").arg(key)).arg("WITHDIST").arg("WITHCOORD");
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// GEOSEARCH with BYPOLYGON, WITHDIST and WITHCOORD: returns the members in a polygon, with
    /// their distances from its centroid in metres.
    pub async fn geosearch_polygon(
        &self,
        key: impl AsRef<[u8]>,
        polygon: GeoPolygon<'_>,
    ) -> Result<Vec<GeoFound>, Error> {
        let cmd = polygon.add_to(Cmd::new("GEOSEARCH").arg(key)).arg("WITHDIST").arg("WITHCOORD");
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// GEOSEARCHSTORE with BYPOLYGON: like [`Client::geosearch_store`], for a polygon.
    pub async fn geosearch_store_polygon(
        &self,
        to: impl AsRef<[u8]>,
        from: impl AsRef<[u8]>,
        polygon: GeoPolygon<'_>,
        distances: bool,
    ) -> Result<u64, Error> {
        let cmd = polygon.add_to(Cmd::new("GEOSEARCHSTORE").arg(to).arg(from));
        self.call(cmd.flag("STOREDIST", distances)).await
    }

    /// GEOSEARCHSTORE: stores the members in an area as the sorted set `to`, and returns their
    /// number. Scores are positions or, with `distances`, distances from the centre.
    pub async fn geosearch_store(
        &self,
        to: impl AsRef<[u8]>,
        from: impl AsRef<[u8]>,
        search: GeoSearch<'_>,
        distances: bool,
    ) -> Result<u64, Error> {
        let cmd = search.add_to(Cmd::new("GEOSEARCHSTORE").arg(to).arg(from));
        self.call(cmd.flag("STOREDIST", distances)).await
    }
}

fn number(value: f64) -> Vec<u8> {
    let mut text = Vec::new();
    push_f64(&mut text, value);
    text
}
