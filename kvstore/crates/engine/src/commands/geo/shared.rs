//! Coordinates and distances in arguments and replies.

use crate::commands::prelude::*;
use crate::types::{Point, float};

pub(super) fn parse_point(operands: &mut Operands<'_>) -> Outcome<Point> {
    let mut coordinate = || float::required(operands.required()?);
    let point = Point { longitude: coordinate()?, latitude: coordinate()? };
    if point.is_on_the_map() {
        return Ok(point);
    }
    let Point { longitude, latitude } = point;
    Err(invalid(format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}")))
}

/// Parses a unit of distance into its length in meters.
pub(super) fn parse_unit(name: &[u8]) -> Outcome<f64> {
    let units = [("m", 1.0), ("km", 1_000.0), ("ft", 0.3048), ("mi", 1_609.34)];
    keyword(name, units).ok_or_else(|| invalid("unsupported unit provided. please use M, KM, FT, MI"))
}

pub(super) fn write_distance(reply: &mut BytesMut, distance: f64) {
    write::bulk(reply, format!("{distance:.4}").as_bytes());
}

pub(super) fn write_point(reply: &mut BytesMut, point: Point) {
    write::array(reply, 2);
    for coordinate in [point.longitude, point.latitude] {
        let text = format!("{coordinate:.17}");
        write::double_as(reply, text.trim_end_matches('0').trim_end_matches('.'));
    }
}
