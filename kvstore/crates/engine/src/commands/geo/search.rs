//! Commands that search a geo index by radius, box or polygon.

use super::shared::{parse_point, parse_unit, write_distance, write_point};
use crate::commands::prelude::*;
use crate::types::{Area, Point, Polygon, Shape, SortedSet, float};

operations! {
    group = "geo";

    /// Returns or stores the members within a distance of a point.
    GEORADIUS = writes(492, georadius).named("georadius", -6, Keys::ONE.and_stored(6)).or_reads(&GEORADIUS_RO)
        .movable_keys().access_first_and_rest(key::READ, key::OVERWRITE).amplifying();
    /// Returns or stores the members within a distance of a member.
    GEORADIUSBYMEMBER = writes(493, georadiusbymember).named("georadiusbymember", -5, Keys::ONE.and_stored(5))
        .or_reads(&GEORADIUSBYMEMBER_RO).movable_keys().access_first_and_rest(key::READ, key::OVERWRITE)
        .amplifying();
    /// Returns the members within a distance of a member.
    GEORADIUSBYMEMBER_RO = reads(494, georadiusbymember_ro).named("georadiusbymember_ro", -5, Keys::ONE);
    /// Returns the members within a distance of a point.
    GEORADIUS_RO = reads(495, georadius_ro).named("georadius_ro", -6, Keys::ONE);
    /// Returns the members within a circle, a box or a polygon.
    GEOSEARCH = reads(496, geosearch).named("geosearch", -7, Keys::ONE);
    /// Stores the members within a circle, a box or a polygon.
    GEOSEARCHSTORE = writes(497, geosearchstore).named("geosearchstore", -8, Keys::TWO).deny_oom()
        .access_first_and_rest(key::OVERWRITE, key::READ).slow().amplifying();
}

/// How a command specifies the search area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// Longitude, latitude, radius and unit come first.
    Point { may_store: bool },
    /// A member, radius and unit come first.
    Member { may_store: bool },
    /// Options specify everything.
    Options { stores: bool },
}

#[derive(Default)]
struct Search<'a> {
    /// Meaningless if the key does not exist.
    center: Option<Point>,
    /// `Some(true)` for `FROMMEMBER`, `Some(false)` for `FROMLONLAT`, and `None` if neither was given.
    is_around_member: Option<bool>,
    shape: Option<Shape>,
    /// With `BYPOLYGON`, `shape` only encloses the area.
    polygon: Option<Polygon>,
    /// The length of the client's unit in meters.
    unit: f64,
    /// The options among `WITHDIST`, `WITHHASH` and `WITHCOORD` that were given.
    extras: Vec<&'static str>,
    is_descending: Option<bool>,
    count: Option<usize>,
    /// `ANY`: the first matches found, rather than the nearest.
    takes_any: bool,
    destination: Option<&'a [u8]>,
    stores_distances: bool,
}

/// Testing this many edges of a polygon takes as long as computing a distance.
const EDGES_PER_CANDIDATE: usize = 16;
const EXTRAS: [&str; 3] = ["WITHDIST", "WITHHASH", "WITHCOORD"];

impl<'a> Search<'a> {
    fn parse(
        ctx: &Context<'_>,
        zset: Option<SortedSet<'_>>,
        mut operands: Operands<'a>,
        form: Form,
    ) -> Outcome<Self> {
        let mut found = Self { unit: 1.0, ..Self::default() };
        match form {
            Form::Point { .. } => {
                found.center = Some(parse_point(&mut operands)?);
                found.read_radius(&mut operands)?;
            }
            Form::Member { .. } => match zset {
                None => operands.by_ref().take(3).for_each(drop),
                Some(zset) => {
                    found.center = Some(point_of(zset, operands.required()?)?);
                    found.read_radius(&mut operands)?;
                }
            },
            Form::Options { .. } => {}
        }
        found.read_options(ctx, zset, operands, form)?;
        found.check(form)?;
        Ok(found)
    }

    fn read_options(
        &mut self,
        ctx: &Context<'_>,
        zset: Option<SortedSet<'_>>,
        mut operands: Operands<'a>,
        form: Form,
    ) -> Outcome {
        while let Some(option) = operands.next() {
            let is_known = self.read_option(option, &mut operands)?
                || match form {
                    Form::Options { stores } if is(option, "STOREDIST") => {
                        self.stores_distances = stores;
                        stores
                    }
                    Form::Options { .. } if is(option, "BYPOLYGON") => {
                        ctx.behavior().has_redis_8_options && self.read_polygon(&mut operands)?
                    }
                    Form::Options { .. } => {
                        self.polygon.is_none() && self.read_area(option, &mut operands, zset)?
                    }
                    Form::Point { may_store } | Form::Member { may_store } => {
                        may_store && self.read_destination(option, &mut operands)
                    }
                };
            if !is_known {
                return Err(CommandError::Syntax);
            }
        }
        Ok(())
    }

    /// Parses an option that all search commands have. Returns false if `option` is not one.
    fn read_option(&mut self, option: &[u8], operands: &mut Operands<'_>) -> Outcome<bool> {
        if let Some(extras) = EXTRAS.into_iter().find(|extras| is(option, extras)) {
            self.extras.push(extras);
        } else if is(option, "ANY") {
            self.takes_any = true;
        } else if is(option, "ASC") || is(option, "DESC") {
            self.is_descending = Some(is(option, "DESC"));
        } else if is(option, "COUNT") {
            let count = number::integer(operands.next().ok_or(CommandError::Syntax)?);
            let count =
                usize::try_from(count.ok_or(CommandError::NotAnInteger)?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or_else(|| invalid("COUNT must be > 0"))?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Parses `STORE` or `STOREDIST`. Returns false if `option` is neither.
    fn read_destination(&mut self, option: &[u8], operands: &mut Operands<'a>) -> bool {
        let is_one = is(option, "STORE") || is(option, "STOREDIST");
        let destination = if is_one { operands.next() } else { None };
        self.stores_distances = destination.map_or(self.stores_distances, |_| is(option, "STOREDIST"));
        self.destination = destination.or(self.destination);
        destination.is_some()
    }

    /// Parses a center or a shape. Returns false if `option` is neither, or conflicts with an earlier one.
    fn read_area(
        &mut self,
        option: &[u8],
        operands: &mut Operands<'_>,
        zset: Option<SortedSet<'_>>,
    ) -> Outcome<bool> {
        let names =
            |known, arguments: usize| is(option, known) && operands.clone().nth(arguments - 1).is_some();
        if names("FROMMEMBER", 1) && self.is_around_member != Some(false) {
            self.is_around_member = Some(true);
            let member = operands.required()?;
            self.center = Some(zset.map_or(Ok(Point::default()), |zset| point_of(zset, member))?);
        } else if names("FROMLONLAT", 2) && self.is_around_member != Some(true) {
            self.is_around_member = Some(false);
            self.center = Some(parse_point(operands)?);
        } else if names("BYRADIUS", 2) && !matches!(self.shape, Some(Shape::Box { .. })) {
            self.read_radius(operands)?;
        } else if names("BYBOX", 3) && !matches!(self.shape, Some(Shape::Circle { .. })) {
            self.read_box(operands)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns false if there already is a center or a shape.
    fn read_polygon(&mut self, operands: &mut Operands<'_>) -> Outcome<bool> {
        if self.center.is_some() || self.shape.is_some() {
            return Ok(false);
        }
        let count = integer_in::<i32>(operands.next().ok_or(CommandError::Syntax)?);
        let count = count.ok_or_else(|| invalid("invalid number of vertices"))?;
        if count < 3 || operands.clone().count() / 2 < count as usize {
            return Err(invalid("GEOSEARCH BYPOLYGON must have at least 3 vertices"));
        }
        let polygon = Polygon((0..count).map(|_| parse_point(operands)).collect::<Outcome<_>>()?);
        let center = polygon.center();
        self.center = Some(center);
        self.shape = Some(polygon.bounds(center));
        self.polygon = Some(polygon);
        Ok(true)
    }

    fn read_radius(&mut self, operands: &mut Operands<'_>) -> Outcome {
        let radius = parse_length(operands.required()?, "radius")?;
        if radius < 0.0 {
            return Err(invalid("radius cannot be negative"));
        }
        self.unit = parse_unit(operands.required()?)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn read_box(&mut self, operands: &mut Operands<'_>) -> Outcome {
        let width = parse_length(operands.required()?, "width")?;
        let height = parse_length(operands.required()?, "height")?;
        if width < 0.0 || height < 0.0 {
            return Err(invalid("height or width cannot be negative"));
        }
        self.unit = parse_unit(operands.required()?)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    /// Rejects incompatible options.
    fn check(&self, form: Form) -> Outcome {
        let stores = form == (Form::Options { stores: true });
        if (stores || self.destination.is_some()) && !self.extras.is_empty() {
            let command = if stores { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(invalid(format!(
                "{command} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let command = if stores { "geosearchstore" } else { "geosearch" };
        let has_options = matches!(form, Form::Options { .. });
        if has_options && self.center.is_none() {
            return Err(invalid(format!(
                "exactly one of FROMMEMBER or FROMLONLAT can be specified for {command}"
            )));
        }
        if has_options && self.shape.is_none() {
            return Err(invalid(format!("exactly one of BYRADIUS and BYBOX can be specified for {command}")));
        }
        if self.takes_any && self.count.is_none() {
            return Err(invalid("the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn matches<'m>(&self, ctx: &Context<'_>, zset: Option<SortedSet<'m>>) -> Outcome<Vec<Match<'m>>> {
        let (Some(zset), Some(center), Some(shape)) = (zset, self.center, self.shape) else {
            return Ok(Vec::new());
        };
        let area = Area { center, shape };
        let max = self.count.unwrap_or(usize::MAX);
        let mut matches = Vec::new();
        'area: for scores in area.scores() {
            let ranks = zset.below(scores.start, false)..zset.below(scores.end, false);
            let locate = |score| {
                let point = Point::of(score);
                let polygon = self.polygon.as_ref();
                ctx.try_charge(
                    cost::GEO_CANDIDATE,
                    1 + polygon.map_or(0, |it| it.0.len() / EDGES_PER_CANDIDATE),
                )?;
                let distance = area.distance(point).filter(|_| polygon.is_none_or(|it| it.contains(point)));
                Outcome::Ok(distance.map(|distance| (score, point, distance)))
            };
            for (member, found) in zset.select(ranks, |(_, score)| locate(score).transpose().into()) {
                let (score, point, distance) = found?;
                matches.push(Match { member, score, point, distance: distance / self.unit });
                if self.takes_any && matches.len() >= max {
                    break 'area;
                }
            }
        }
        // `COUNT` without `ANY` selects the nearest matches, which implies sorting.
        let wants_nearest = self.count.is_some() && !self.takes_any;
        if wants_nearest || self.is_descending.is_some() {
            matches.sort_by(|one, other| one.distance.total_cmp(&other.distance));
        }
        if self.is_descending == Some(true) {
            matches.reverse();
        }
        matches.truncate(max);
        Ok(matches)
    }
}

/// A member in the search area.
#[derive(Clone, Copy, Debug)]
struct Match<'a> {
    member: &'a [u8],
    score: f64,
    point: Point,
    /// In the client's unit.
    distance: f64,
}

fn parse_length(text: &[u8], what: &str) -> Outcome<f64> {
    float::parse(text).ok_or_else(|| invalid(format!("need numeric {what}")))
}

fn point_of(zset: SortedSet<'_>, member: &[u8]) -> Outcome<Point> {
    zset.score(member).map(Point::of).ok_or_else(|| invalid("could not decode requested zset member"))
}

fn geo_index<'a>(ctx: &'a Context<'_>, key: &[u8]) -> Outcome<Option<SortedSet<'a>>> {
    Ok(ctx.find(key, Kind::Zset)?.map(|record| SortedSet::of(record.tables(ctx.pins()))))
}

fn search(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut, form: Form) -> Outcome {
    let zset = geo_index(ctx, operands.required()?)?;
    let search = Search::parse(ctx, zset, operands, form)?;
    let matches = search.matches(ctx, zset)?;
    write_matches(ctx, reply, &matches, &search.extras)
}

fn write_matches(ctx: &Context<'_>, reply: &mut BytesMut, matches: &[Match<'_>], extras: &[&str]) -> Outcome {
    check_reply_size(ctx, matches.iter().map(|point| point.member))?;
    write::array(reply, matches.len());
    let extras = EXTRAS.map(|option| extras.contains(&option));
    let count = extras.iter().filter(|is_requested| **is_requested).count();
    for found in matches {
        if count > 0 {
            write::array(reply, 1 + count);
        }
        write::bulk(reply, found.member);
        let [with_distance, with_hash, with_point] = extras;
        if with_distance {
            write_distance(reply, found.distance);
        }
        if with_hash {
            write::integer(reply, found.score as i64);
        }
        if with_point {
            write_point(reply, found.point);
        }
    }
    Ok(())
}

/// Stores the matches if there is a destination, and otherwise replies with them.
fn search_and_store(
    ctx: &mut Context<'_>,
    key: &[u8],
    destination: Option<&[u8]>,
    operands: Operands<'_>,
    reply: &mut BytesMut,
    form: Form,
) -> Outcome {
    let zset = geo_index(ctx, key)?;
    let search = Search::parse(ctx, zset, operands, form)?;
    let matches = search.matches(ctx, zset)?;
    let Some(destination) = destination.or(search.destination) else {
        return write_matches(ctx, reply, &matches, &search.extras);
    };
    let score = |found: &Match<'_>| if search.stores_distances { found.distance } else { found.score };
    let tables = build_zset(ctx, matches.len(), matches.iter().map(|found| (found.member, score(found))))?;
    write::count(reply, matches.len() as u64);
    let event = if matches!(form, Form::Options { .. }) { "geosearchstore" } else { "georadiusstore" };
    ctx.replace(destination, Kind::Zset, tables, event);
    Ok(())
}

fn georadius(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    search_and_store(ctx, operands.required()?, None, operands, reply, Form::Point { may_store: true })
}

fn georadiusbymember(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    search_and_store(ctx, operands.required()?, None, operands, reply, Form::Member { may_store: true })
}

fn geosearchstore(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let destination = operands.required()?;
    let key = operands.required()?;
    search_and_store(ctx, key, Some(destination), operands, reply, Form::Options { stores: true })
}

fn georadius_ro(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    search(ctx, operands, reply, Form::Point { may_store: false })
}

fn georadiusbymember_ro(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    search(ctx, operands, reply, Form::Member { may_store: false })
}

fn geosearch(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    search(ctx, operands, reply, Form::Options { stores: false })
}
