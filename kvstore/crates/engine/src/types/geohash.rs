//! Geohashes: points on Earth encoded as scores. Nearby points share a long prefix of bits.
//!
//! Trigonometry uses `libm`, because the results of the standard library depend on the platform.

use std::{
    collections::BTreeSet,
    f64::consts::{FRAC_PI_2, PI},
    ops::Range,
};

/// The radius of the sphere that Redis assumes, in meters.
const RADIUS: f64 = 6_372_797.560_856;

/// The number of bits per coordinate in a score.
const STEPS: u32 = 26;

const LONGITUDES: Range<f64> = -180.0..180.0;

/// The limits of the square Web Mercator map.
const LATITUDES: Range<f64> = -85.051_128_78..85.051_128_78;

const ALL_LATITUDES: Range<f64> = -90.0..90.0;

/// Coordinates in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

/// Moves bit `n` to bit `2n`.
fn spread(bits: u32) -> u64 {
    const STEPS: [(u32, u64); 5] = [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ];
    STEPS.iter().fold(bits.into(), |bits, (by, mask)| (bits | bits << by) & mask)
}

/// Moves bit `2n` to bit `n`.
fn gather(bits: u64) -> u32 {
    const STEPS: [(u32, u64); 5] = [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0xffff_ffff),
    ];
    let even = bits & 0x5555_5555_5555_5555;
    STEPS.iter().fold(even, |bits, (by, mask)| (bits | bits >> by) & mask) as u32
}

/// Interleaves the bits of a longitude and a latitude.
fn interleaved(x: u32, y: u32) -> u64 {
    spread(y) | spread(x) << 1
}

/// The cell of a coordinate if `range` is divided into `2^steps` equal cells.
fn cell_of(coordinate: f64, range: &Range<f64>, steps: u32) -> f64 {
    (coordinate - range.start) / (range.end - range.start) * f64::from(1_u32 << steps)
}

/// The center of a cell.
fn middle(cell_of: u32, range: &Range<f64>) -> f64 {
    let edge = |cell_of: f64| range.start + cell_of / f64::from(1_u32 << STEPS) * (range.end - range.start);
    let cell_of = f64::from(cell_of);
    edge(cell_of).midpoint(edge(cell_of + 1.0)).clamp(range.start, range.end)
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

fn degrees(radians: f64) -> f64 {
    radians * (180.0 / PI)
}

/// The distance between two latitudes in meters.
fn latitude_distance(one: f64, other: f64) -> f64 {
    RADIUS * (radians(other) - radians(one)).abs()
}

impl Point {
    pub(crate) fn is_on_the_map(self) -> bool {
        let Self { longitude, latitude } = self;
        (LONGITUDES.start..=LONGITUDES.end).contains(&longitude)
            && (LATITUDES.start..=LATITUDES.end).contains(&latitude)
    }

    pub(crate) fn score(self) -> f64 {
        let x = cell_of(self.longitude, &LONGITUDES, STEPS) as u32;
        interleaved(x, cell_of(self.latitude, &LATITUDES, STEPS) as u32) as f64
    }

    /// Decodes a score, to within about 0.6 m of the original point.
    pub(crate) fn of(score: f64) -> Self {
        // `ZADD` can store any score. Convert it as Redis does.
        const FAR: f64 = 18_446_744_073_709_551_616.0;
        let bits = match score {
            ..0.0 => score as i64 as u64,
            FAR.. => 0,
            _ => score as u64,
        };
        Self { longitude: middle(gather(bits >> 1), &LONGITUDES), latitude: middle(gather(bits), &LATITUDES) }
    }

    /// The standard geohash string. As in Redis, the last of its 11 characters is always `0`.
    pub(crate) fn geohash(self) -> [u8; 11] {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let x = cell_of(self.longitude, &LONGITUDES, STEPS) as u32;
        let bits = interleaved(x, cell_of(self.latitude, &ALL_LATITUDES, STEPS) as u32);
        let mut digits = [ALPHABET[0]; 11];
        for (at, digit) in digits.iter_mut().take(10).enumerate() {
            *digit = ALPHABET[(bits >> (2 * STEPS as usize - 5 * (at + 1)) & 31) as usize];
        }
        digits
    }

    /// The distance in meters.
    pub(crate) fn distance(self, other: Self) -> f64 {
        let half_sine = |one: f64, other: f64| libm::sin((radians(other) - radians(one)) / 2.0);
        let u = half_sine(self.latitude, other.latitude);
        let v = half_sine(self.longitude, other.longitude);
        if v == 0.0 {
            return latitude_distance(self.latitude, other.latitude);
        }
        let cosines = libm::cos(radians(self.latitude)) * libm::cos(radians(other.latitude));
        2.0 * RADIUS * libm::asin(libm::sqrt(u * u + cosines * v * v))
    }
}

/// The shape of a search area, in meters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// A polygon whose edges are straight lines in longitude and latitude, so none crosses the 180th meridian.
#[derive(Clone, Debug)]
pub(crate) struct Polygon(pub(crate) Vec<Point>);

impl Polygon {
    /// Whether a ray from `point` to the east crosses an odd number of edges.
    pub(crate) fn contains(&self, point: Point) -> bool {
        let crosses = |(from, to): &(&Point, &Point)| {
            let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + share * (to.longitude - from.longitude)
        };
        self.0.iter().zip(self.0.iter().cycle().skip(1)).filter(crosses).count() % 2 == 1
    }

    /// The mean of the vertices in space, projected to the surface. Distances are measured from it.
    pub(crate) fn center(&self) -> Point {
        let mut x = 0.0;
        let mut y = 0.0;
        let mut z = 0.0;
        for vertex in &self.0 {
            let longitude = radians(vertex.longitude);
            let latitude = radians(vertex.latitude);
            x += libm::cos(latitude) * libm::cos(longitude);
            y += libm::cos(latitude) * libm::sin(longitude);
            z += libm::sin(latitude);
        }
        Point { longitude: degrees(libm::atan2(y, x)), latitude: degrees(libm::atan2(z, libm::hypot(x, y))) }
    }

    /// A box around `center` that encloses the polygon. A degree is nowhere longer than at the equator.
    pub(crate) fn bounds(&self, center: Point) -> Shape {
        let extent = |of: fn(&Point) -> f64| {
            2.0 * RADIUS
                * radians(self.0.iter().map(|vertex| (of(vertex) - of(&center)).abs()).fold(0.0, f64::max))
        };
        Shape::Box { width: extent(|point| point.longitude), height: extent(|point| point.latitude) }
    }
}

/// A shape around a center.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Area {
    pub(crate) center: Point,
    pub(crate) shape: Shape,
}

impl Area {
    /// The distance of `point` from the center, if it lies in the area.
    pub(crate) fn distance(&self, point: Point) -> Option<f64> {
        let distance = || self.center.distance(point);
        match self.shape {
            Shape::Circle { radius } => Some(distance()).filter(|distance| *distance <= radius),
            Shape::Box { width, height } => {
                let level = Point { longitude: self.center.longitude, ..point };
                let is_inside = latitude_distance(self.center.latitude, point.latitude) <= height / 2.0
                    && level.distance(point) <= width / 2.0;
                is_inside.then(distance)
            }
        }
    }

    /// Sorted ranges of scores that cover the area and some of its surroundings.
    pub(crate) fn scores(&self) -> Vec<Range<f64>> {
        /// The area spans this many cells in each direction, or one more.
        const CELLS: f64 = 2.0;
        /// Compensates for rounding errors.
        const MARGIN: f64 = 1.000_001;
        let (half_width, half_height) = match self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let north = degrees(half_height / RADIUS) * MARGIN;
        // The area's latitude farthest from the equator, where a degree of longitude is shortest.
        let highest = (self.center.latitude.abs() + north).min(LATITUDES.end);
        let sine = libm::sin((half_width / RADIUS / 2.0).min(FRAC_PI_2)) / libm::cos(radians(highest));
        let east = degrees(2.0 * libm::asin(sine.min(1.0))) * MARGIN;

        let fits = |steps: &u32| {
            let cells_spanned = f64::from(1_u32 << steps) / CELLS;
            2.0 * east * cells_spanned <= 360.0
                && 2.0 * north * cells_spanned <= LATITUDES.end - LATITUDES.start
        };
        let steps = (1..=STEPS).take_while(fits).last().unwrap_or_default();
        let cells_spanned = |center: f64, half: f64, range: &Range<f64>| {
            let point = |edge: f64| cell_of(edge, range, steps).floor() as i64;
            point(center - half)..=point(center + half)
        };
        let count = 1_i64 << steps;
        let mut cells = BTreeSet::new();
        for y in cells_spanned(self.center.latitude, north.min(180.0), &LATITUDES) {
            for x in cells_spanned(self.center.longitude, east, &LONGITUDES) {
                // Longitudes wrap around. Points at exactly 180 degrees have their own column, which is
                // searched along with the first.
                let x = x.rem_euclid(count);
                let columns = [Some(x), (x == 0).then_some(count)];
                if (0..=count).contains(&y) {
                    cells.extend(columns.iter().flatten().map(|x| interleaved(*x as u32, y as u32)));
                }
            }
        }
        let score = |cell: u64| (cell << (2 * (STEPS - steps))) as f64;
        cells.into_iter().map(|cell| score(cell)..score(cell + 1)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn point() -> impl Strategy<Value = Point> {
        let longitude =
            prop_oneof![8 => -180.0..=180.0, 1 => 179.9..=180.0, 1 => Just(180.0), 1 => Just(-180.0)];
        let latitude = prop_oneof![8 => -85.05..=85.05, 1 => Just(LATITUDES.end), 1 => Just(LATITUDES.start)];
        (longitude, latitude).prop_map(|(longitude, latitude)| Point { longitude, latitude })
    }

    fn shape() -> impl Strategy<Value = Shape> {
        let meters = || (0.0..7.4).prop_map(|power| 10_f64.powf(power));
        prop_oneof![
            meters().prop_map(|radius| Shape::Circle { radius }),
            (meters(), meters()).prop_map(|(width, height)| Shape::Box { width, height }),
        ]
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        #[test]
        fn a_score_decodes_to_its_point(point in point()) {
            prop_assert!(Point::of(point.score()).distance(point) < 1.0);
            prop_assert_eq!(gather(spread(point.score() as u32)), point.score() as u32);
        }

        /// Includes areas that cross the antimeridian.
        #[test]
        fn the_score_ranges_of_an_area_cover_its_points(
            center in point(), shape in shape(), far in point(), nearer in 0.0..1.0_f64
        ) {
            let between = |one: f64, other: f64| one + (other - one) * nearer.powi(6);
            let near = Point {
                longitude: between(center.longitude, far.longitude),
                latitude: between(center.latitude, far.latitude),
            };
            let area = Area { center, shape };
            let scores = area.scores();
            prop_assert!(scores.len() <= 24, "{}", scores.len());
            for point in [far, near, center, Point { longitude: -near.longitude, ..near }] {
                let score = point.score();
                if area.distance(Point::of(score)).is_some() {
                    prop_assert!(scores.iter().any(|range| range.contains(&score)), "{point:?}");
                }
            }
        }
    }
}
