//! Places on earth: members of a sorted set, whose scores say where they are.

use bytes::BytesMut;

use super::{
    super::{Refused, State, codec::Operands},
    Keys, Operation, Outcome,
    earth::Place,
    float,
    members::{STEPS_OF_A_SEARCH, expect},
    reads,
    sorted_sets::{set_scores, take_options},
    syntax_error, writes,
};
use crate::resp::{is, write};

operations! {
    /// Adds places: longitude, latitude and name; NX new ones only, XX those that are there, CH counts changes too.
    GEOADD = writes(488, geoadd).named("geoadd", -5, Keys::ONE).group("geo").stores();
    /// Returns the distance of two places.
    GEODIST = reads(489, geodist).named("geodist", -4, Keys::ONE).group("geo");
    /// Returns the geohashes of places.
    GEOHASH = reads(490, geohash).named("geohash", -2, Keys::ONE).group("geo");
    /// Returns longitudes and latitudes of places.
    GEOPOS = reads(491, geopos).named("geopos", -2, Keys::ONE).group("geo");
}

pub(super) fn place(operands: &mut Operands<'_>) -> Result<Place, Refused> {
    let mut coordinate = || float::required(operands.required()?);
    let place = Place { longitude: coordinate()?, latitude: coordinate()? };
    if place.is_on_the_map() {
        return Ok(place);
    }
    let Place { longitude, latitude } = place;
    Err(Refused(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}")))
}

/// How many metres a unit has.
pub(super) fn unit(name: &[u8]) -> Result<f64, Refused> {
    let units = [("m", 1.0), ("km", 1_000.0), ("ft", 0.3048), ("mi", 1_609.34)];
    let unit = units.into_iter().find(|(unit, _)| is(name, unit)).map(|(_, metres)| metres);
    unit.ok_or_else(|| Refused::new("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn geoadd(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let options = take_options(&mut operands, &["NX", "XX", "CH"]);
    let count = operands.clone().count();
    if count == 0 || !count.is_multiple_of(3) || options.contains(&"NX") && options.contains(&"XX") {
        return Err(syntax_error());
    }
    let mut places = Vec::new();
    for _ in 0..count / 3 {
        let score = place(&mut operands)?.score();
        places.push((operands.required()?, score));
    }
    set_scores(state, key, &places, &options, reply)
}

fn geodist(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, one, other) = (operands.required()?, operands.required()?, operands.required()?);
    let name = operands.next();
    if operands.next().is_some() {
        return Err(syntax_error());
    }
    let unit = name.map_or(Ok(1.0), unit)?;
    let ranking = state.ranking(key)?;
    match (ranking.score(one), ranking.score(other)) {
        (Some(one), Some(other)) => write_distance(reply, Place::of(one).distance(Place::of(other)) / unit),
        _ => write::null(reply),
    }
    Ok(())
}

pub(super) fn write_distance(reply: &mut BytesMut, distance: f64) {
    write::bulk(reply, format!("{distance:.4}").as_bytes());
}

fn geohash(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let ranking = state.ranking(operands.required()?)?;
    let count = operands.clone().count();
    expect(state, count, STEPS_OF_A_SEARCH)?;
    write::array(reply, count);
    for member in operands {
        match ranking.score(member) {
            Some(score) => write::bulk(reply, &Place::of(score).geohash()),
            None => write::null(reply),
        }
    }
    Ok(())
}

fn geopos(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let ranking = state.ranking(operands.required()?)?;
    let count = operands.clone().count();
    expect(state, count, STEPS_OF_A_SEARCH)?;
    write::gaps(reply, count);
    for member in operands {
        match ranking.score(member) {
            Some(score) => write_place(reply, Place::of(score)),
            None => write::null_array(reply),
        }
    }
    Ok(())
}

pub(super) fn write_place(reply: &mut BytesMut, place: Place) {
    write::array(reply, 2);
    for coordinate in [place.longitude, place.latitude] {
        let text = format!("{coordinate:.17}");
        write::double_as(reply, text.trim_end_matches('0').trim_end_matches('.'));
    }
}
