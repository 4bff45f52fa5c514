//! Searches for places: what a client says of them, and what is found.

use bytes::BytesMut;

use super::{
    super::{Kind, Refused, State, codec::Operands, values::ranking::Ranking},
    Flags, Keys, Operation, Outcome,
    earth::{Area, Place, Shape},
    float,
    geo::{place, unit, write_distance, write_place},
    members::{expect, measured},
    not_an_integer, reads, syntax_error, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Returns the places within a distance; STORE and STOREDIST keep them. GEOSEARCH can do more.
    GEORADIUS = writes(492, georadius).named("georadius", -6, Keys::ONE.and_stored(6)).group("geo").or_reads(&GEORADIUS_RO).flags(Flags::MOVABLEKEYS);
    /// Returns the places within a distance from one of them; STORE and STOREDIST keep them. GEOSEARCH can do more.
    GEORADIUSBYMEMBER = writes(493, georadiusbymember).named("georadiusbymember", -5, Keys::ONE.and_stored(5)).group("geo").or_reads(&GEORADIUSBYMEMBER_RO).flags(Flags::MOVABLEKEYS);
    /// Returns the places within a distance from one of them.
    GEORADIUSBYMEMBER_RO = reads(494, georadiusbymember_ro).named("georadiusbymember_ro", -5, Keys::ONE).group("geo");
    /// Returns the places within a distance.
    GEORADIUS_RO = reads(495, georadius_ro).named("georadius_ro", -6, Keys::ONE).group("geo");
    /// Returns the places in an area: FROMMEMBER or FROMLONLAT, BYRADIUS or BYBOX.
    GEOSEARCH = reads(496, geosearch).named("geosearch", -7, Keys::ONE).group("geo");
    /// Stores the places in an area; STOREDIST their distances.
    GEOSEARCHSTORE = writes(497, geosearchstore).named("geosearchstore", -8, Keys::TWO).group("geo").stores();
}

/// What it takes to see how far a place is.
const STEPS_OF_A_PLACE: u64 = 8;

/// How a command says what it searches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// Longitude, latitude, radius and unit come first.
    Place { may_store: bool },
    /// A member, radius and unit come first.
    Member { may_store: bool },
    /// All of it is said by options.
    Options { stores: bool },
}

/// Which places a client wants, and how.
struct Search<'a> {
    /// Means nothing if the key is missing.
    center: Option<Place>,
    /// Whether that is a member, if an option says it.
    is_around_member: Option<bool>,
    shape: Option<Shape>,
    /// In metres.
    unit: f64,
    /// Of `WITHDIST`, `WITHHASH`, `WITHCOORD`.
    told: Vec<&'static str>,
    is_descending: Option<bool>,
    count: Option<usize>,
    /// Not the nearest, but those that are found first.
    takes_any: bool,
    destination: Option<&'a [u8]>,
    stores_distances: bool,
}

const TOLD: [&str; 3] = ["WITHDIST", "WITHHASH", "WITHCOORD"];

impl<'a> Search<'a> {
    fn parse(ranking: Option<Ranking<'_>>, mut operands: Operands<'a>, form: Form) -> Result<Self, Refused> {
        let mut found = Self {
            center: None,
            is_around_member: None,
            shape: None,
            unit: 1.0,
            told: Vec::new(),
            is_descending: None,
            count: None,
            takes_any: false,
            destination: None,
            stores_distances: false,
        };
        match form {
            Form::Place { .. } => {
                found.center = Some(place(&mut operands)?);
                found.read_radius(&mut operands)?;
            }
            Form::Member { .. } => match ranking {
                None => operands.by_ref().take(3).for_each(drop),
                Some(ranking) => {
                    found.center = Some(place_of(ranking, operands.required()?)?);
                    found.read_radius(&mut operands)?;
                }
            },
            Form::Options { .. } => {}
        }
        found.read_options(ranking, operands, form)?;
        found.check(form)?;
        Ok(found)
    }

    fn read_options(
        &mut self,
        ranking: Option<Ranking<'_>>,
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
                    Form::Options { .. } => self.read_area(option, &mut operands, ranking)?,
                    Form::Place { may_store } | Form::Member { may_store } => {
                        may_store && self.read_destination(option, &mut operands)
                    }
                };
            if !is_known {
                return Err(syntax_error());
            }
        }
        Ok(())
    }

    /// Reads an option that all commands have; whether it is one.
    fn read_option(&mut self, option: &[u8], operands: &mut Operands<'_>) -> Result<bool, Refused> {
        if let Some(told) = TOLD.into_iter().find(|told| is(option, told)) {
            self.told.push(told);
        } else if is(option, "ANY") {
            self.takes_any = true;
        } else if is(option, "ASC") || is(option, "DESC") {
            self.is_descending = Some(is(option, "DESC"));
        } else if is(option, "COUNT") {
            let count = number::integer(operands.next().ok_or_else(syntax_error)?);
            let count = usize::try_from(count.ok_or_else(not_an_integer)?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or_else(|| Refused::new("ERR COUNT must be > 0"))?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Reads where the places are to be stored; whether the option says it.
    fn read_destination(&mut self, option: &[u8], operands: &mut Operands<'a>) -> bool {
        let is_one = is(option, "STORE") || is(option, "STOREDIST");
        let destination = if is_one { operands.next() } else { None };
        self.stores_distances = destination.map_or(self.stores_distances, |_| is(option, "STOREDIST"));
        self.destination = destination.or(self.destination);
        destination.is_some()
    }

    /// Reads a center or a shape; whether the option is one. There may be one kind of each only.
    fn read_area(
        &mut self,
        option: &[u8],
        operands: &mut Operands<'_>,
        ranking: Option<Ranking<'_>>,
    ) -> Result<bool, Refused> {
        let names =
            |known, arguments: usize| is(option, known) && operands.clone().nth(arguments - 1).is_some();
        if names("FROMMEMBER", 1) && self.is_around_member != Some(false) {
            self.is_around_member = Some(true);
            let member = operands.required()?;
            self.center = Some(ranking.map_or(Ok(Place::default()), |ranking| place_of(ranking, member))?);
        } else if names("FROMLONLAT", 2) && self.is_around_member != Some(true) {
            self.is_around_member = Some(false);
            self.center = Some(place(operands)?);
        } else if names("BYRADIUS", 2) && !matches!(self.shape, Some(Shape::Box { .. })) {
            self.read_radius(operands)?;
        } else if names("BYBOX", 3) && !matches!(self.shape, Some(Shape::Circle { .. })) {
            self.read_box(operands)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn read_radius(&mut self, operands: &mut Operands<'_>) -> Outcome {
        let radius = metres(operands.required()?, "radius")?;
        if radius < 0.0 {
            return Err(Refused::new("ERR radius cannot be negative"));
        }
        self.unit = unit(operands.required()?)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn read_box(&mut self, operands: &mut Operands<'_>) -> Outcome {
        let (width, height) =
            (metres(operands.required()?, "width")?, metres(operands.required()?, "height")?);
        if width < 0.0 || height < 0.0 {
            return Err(Refused::new("ERR height or width cannot be negative"));
        }
        self.unit = unit(operands.required()?)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    /// Whether the options fit together.
    fn check(&self, form: Form) -> Outcome {
        let stores = form == (Form::Options { stores: true });
        if (stores || self.destination.is_some()) && !self.told.is_empty() {
            let command = if stores { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(Refused(format!(
                "ERR {command} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let command = if stores { "geosearchstore" } else { "geosearch" };
        let has_options = matches!(form, Form::Options { .. });
        if has_options && self.center.is_none() {
            return Err(Refused(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {command}"
            )));
        }
        if has_options && self.shape.is_none() {
            return Err(Refused(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {command}"
            )));
        }
        if self.takes_any && self.count.is_none() {
            return Err(Refused::new("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    /// The places that the client wants.
    fn places<'m>(&self, state: &State, ranking: Option<Ranking<'m>>) -> Result<Vec<Found<'m>>, Refused> {
        let (Some(ranking), Some(center), Some(shape)) = (ranking, self.center, self.shape) else {
            return Ok(Vec::new());
        };
        let area = Area { center, shape };
        let most = self.count.unwrap_or(usize::MAX);
        let mut places = Vec::new();
        'area: for scores in area.scores() {
            let ranks = ranking.below(scores.start, false)..ranking.below(scores.end, false);
            for (member, score) in ranking.range(ranks) {
                expect(state, 1, STEPS_OF_A_PLACE)?;
                let place = Place::of(score);
                if let Some(distance) = area.distance(place) {
                    places.push(Found { member, score, place, distance: distance / self.unit });
                    if self.takes_any && places.len() >= most {
                        break 'area;
                    }
                }
            }
        }
        // To find the nearest ones they must be in order, whether the client asks for that or not.
        let wants_nearest = self.count.is_some() && !self.takes_any;
        if wants_nearest || self.is_descending.is_some() {
            places.sort_by(|one, other| one.distance.total_cmp(&other.distance));
        }
        if self.is_descending == Some(true) {
            places.reverse();
        }
        places.truncate(most);
        Ok(places)
    }
}

/// A place that was searched for.
#[derive(Clone, Copy, Debug)]
struct Found<'a> {
    member: &'a [u8],
    score: f64,
    place: Place,
    /// In the client's unit.
    distance: f64,
}

fn metres(text: &[u8], what: &str) -> Result<f64, Refused> {
    float::parse(text).ok_or_else(|| Refused(format!("ERR need numeric {what}")))
}

fn place_of(ranking: Ranking<'_>, member: &[u8]) -> Result<Place, Refused> {
    ranking
        .score(member)
        .map(Place::of)
        .ok_or_else(|| Refused::new("ERR could not decode requested zset member"))
}

fn ranking<'a>(state: &'a State, key: &[u8]) -> Result<Option<Ranking<'a>>, Refused> {
    Ok(state.find(key, Kind::Zset)?.map(|record| Ranking::of(record.tables())))
}

fn tell(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut, form: Form) -> Outcome {
    let ranking = ranking(state, operands.required()?)?;
    let search = Search::parse(ranking, operands, form)?;
    let places = search.places(state, ranking)?;
    write_places(state, reply, &places, &search.told)
}

fn write_places(state: &State, reply: &mut BytesMut, places: &[Found<'_>], told: &[&str]) -> Outcome {
    measured(state, places.iter().map(|place| place.member))?;
    write::array(reply, places.len());
    let told = TOLD.map(|option| told.contains(&option));
    let count = told.iter().filter(|is_told| **is_told).count();
    for found in places {
        if count > 0 {
            write::array(reply, 1 + count);
        }
        write::bulk(reply, found.member);
        let [with_distance, with_hash, with_place] = told;
        if with_distance {
            write_distance(reply, found.distance);
        }
        if with_hash {
            write::integer(reply, found.score as i64);
        }
        if with_place {
            write_place(reply, found.place);
        }
    }
    Ok(())
}

/// Stores the places under the key that the client names, if it names one; else replies with them.
fn keep_or_tell(
    state: &mut State,
    key: &[u8],
    destination: Option<&[u8]>,
    operands: Operands<'_>,
    reply: &mut BytesMut,
    form: Form,
) -> Outcome {
    let ranking = ranking(state, key)?;
    let search = Search::parse(ranking, operands, form)?;
    let places = search.places(state, ranking)?;
    let Some(destination) = destination.or(search.destination) else {
        return write_places(state, reply, &places, &search.told);
    };
    let score = |found: &Found<'_>| if search.stores_distances { found.distance } else { found.score };
    let tables = state.new_ranking(places.len(), places.iter().map(|found| (found.member, score(found))))?;
    write::count(reply, places.len() as u64);
    let event = if matches!(form, Form::Options { .. }) { "geosearchstore" } else { "georadiusstore" };
    state.store_ranked(destination, tables, event);
    Ok(())
}

fn georadius(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    keep_or_tell(state, operands.required()?, None, operands, reply, Form::Place { may_store: true })
}

fn georadiusbymember(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    keep_or_tell(state, operands.required()?, None, operands, reply, Form::Member { may_store: true })
}

fn geosearchstore(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (destination, key) = (operands.required()?, operands.required()?);
    keep_or_tell(state, key, Some(destination), operands, reply, Form::Options { stores: true })
}

fn georadius_ro(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Form::Place { may_store: false })
}

fn georadiusbymember_ro(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Form::Member { may_store: false })
}

fn geosearch(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    tell(state, operands, reply, Form::Options { stores: false })
}
