//! Encodes positions as 52-bit numbers that preserve locality (Niemeyer's geohash, with Redis'
//! ranges).
//!
//! All replicas must get the same search results, so trigonometry uses `libm` instead of the
//! platform's library.

use std::f64::consts::PI;

const LONGITUDES: (f64, f64) = (-180.0, 180.0);
/// The latitude range of the Mercator projection.
const LATITUDES: (f64, f64) = (-85.051_128_78, 85.051_128_78);
/// The Earth's radius in meters.
pub(super) const RADIUS: f64 = 6_372_797.560_856;
/// Half of the Mercator projection's width, in meters.
const MERCATOR: f64 = 20_037_726.37;
/// Bits per coordinate.
const BITS: u32 = 26;

/// A position in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// Puts the bits of `x` at even positions and those of `y` at odd ones.
fn interleave(x: u32, y: u32) -> u64 {
    let spread =
        |number: u32| (0..32).fold(0, |all, bit| all | u64::from(number >> bit & 1) << (2 * bit));
    spread(x) | spread(y) << 1
}

fn separate(bits: u64) -> (u32, u32) {
    let gather =
        |bits: u64| (0..32).fold(0, |all, bit| all | ((bits >> (2 * bit) & 1) as u32) << bit);
    (gather(bits), gather(bits >> 1))
}

/// Divides a range into `2^bits` intervals and returns the one that contains `at`.
fn part(at: f64, (from, to): (f64, f64), bits: u32) -> u32 {
    ((at - from) / (to - from) * (1_u64 << bits) as f64) as u32
}

/// Returns the bounds of an interval.
fn ends(part: u32, (from, to): (f64, f64), bits: u32) -> (f64, f64) {
    let end = |part: f64| from + part / (1_u64 << bits) as f64 * (to - from);
    (end(f64::from(part)), end(f64::from(part) + 1.0))
}

pub(super) fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

pub(super) fn degrees(radians: f64) -> f64 {
    radians / (PI / 180.0)
}

impl Point {
    /// Returns `None` if a coordinate is out of range.
    pub(super) fn new(longitude: f64, latitude: f64) -> Option<Point> {
        let is_within = |at: f64, (from, to): (f64, f64)| (from..=to).contains(&at);
        let is_one = is_within(longitude, LONGITUDES) && is_within(latitude, LATITUDES);
        is_one.then_some(Point { longitude, latitude })
    }

    /// Its score in a sorted set.
    pub(super) fn score(self) -> u64 {
        let latitude = part(self.latitude, LATITUDES, BITS);
        interleave(latitude, part(self.longitude, LONGITUDES, BITS))
    }

    /// Returns the center of the cell with this score.
    pub(super) fn of_score(score: f64) -> Point {
        let (latitude, longitude) = separate(score as u64);
        let middle = |part, range: (f64, f64)| {
            let (from, to) = ends(part, range, BITS);
            ((from + to) / 2.0).clamp(range.0, range.1)
        };
        Point { longitude: middle(longitude, LONGITUDES), latitude: middle(latitude, LATITUDES) }
    }

    /// Returns the standard geohash string, whose latitudes range from pole to pole.
    pub(super) fn name(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let latitude = part(self.latitude, (-90.0, 90.0), BITS);
        let bits = interleave(latitude, part(self.longitude, LONGITUDES, BITS));
        // Eleven letters need 55 bits, so the last letter is 0.
        let letters = (1..=11).map(|at| match at {
            11 => 0,
            at => bits >> (52 - at * 5) & 31,
        });
        letters.map(|letter| char::from(LETTERS[letter as usize])).collect()
    }

    /// Returns the great-circle distance in meters (haversine formula).
    pub(super) fn distance(self, other: Point) -> f64 {
        let v = libm::sin((radians(other.longitude) - radians(self.longitude)) / 2.0);
        if v == 0.0 {
            return self.distance_in_latitude(other);
        }
        let (one, two) = (radians(self.latitude), radians(other.latitude));
        let u = libm::sin((two - one) / 2.0);
        let a = u * u + libm::cos(one) * libm::cos(two) * v * v;
        2.0 * RADIUS * libm::asin(a.sqrt())
    }

    fn distance_in_latitude(self, other: Point) -> f64 {
        RADIUS * (radians(other.latitude) - radians(self.latitude)).abs()
    }
}

/// A search area, in meters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Area {
    /// A circle with this radius.
    Circle(f64),
    /// A box with this width and height.
    Box(f64, f64),
}

/// Part of a grid that divides the globe into `2^bits` times `2^bits` cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    latitude: u32,
    longitude: u32,
    bits: u32,
}

impl Cell {
    /// Returns the cell at the given offset, wrapping around at the edges.
    fn beside(self, north: i64, east: i64) -> Cell {
        let step = |part: u32, by: i64| (i64::from(part) + by).rem_euclid(1 << self.bits) as u32;
        let (latitude, longitude) = (step(self.latitude, north), step(self.longitude, east));
        Cell { latitude, longitude, ..self }
    }

    /// Returns this cell and, at the grid's upper edge, the cells beyond it. The maximum longitude
    /// and the maximum latitude fall into those extra cells.
    fn and_edges(self) -> impl Iterator<Item = Cell> {
        let and_edge = move |part: u32| {
            let end = 1 << self.bits;
            [part].into_iter().chain((part + 1 == end).then_some(end))
        };
        and_edge(self.latitude).flat_map(move |latitude| {
            and_edge(self.longitude).map(move |longitude| Cell { latitude, longitude, ..self })
        })
    }

    /// Returns the cell's half-open score range.
    fn scores(self) -> (u64, u64) {
        let bits = interleave(self.latitude, self.longitude);
        let shift = 2 * (BITS - self.bits);
        (bits << shift, (bits + 1) << shift)
    }
}

impl Area {
    /// Returns the distance to `other` if it lies in the area around `center`.
    pub(super) fn reaches(self, center: Point, other: Point) -> Option<f64> {
        if let Area::Box(width, height) = self {
            let beside = Point { latitude: other.latitude, ..center };
            let is_out = other.distance_in_latitude(center) > height / 2.0
                || other.distance(beside) > width / 2.0;
            if is_out {
                return None;
            }
        }
        let distance = center.distance(other);
        match self {
            Area::Circle(radius) if distance > radius => None,
            _ => Some(distance),
        }
    }

    /// Returns half-open score ranges that cover the area: nine, plus a few at the edges.
    pub(super) fn scores(self, center: Point) -> Vec<(u64, u64)> {
        let (width, height, radius) = match self {
            Area::Circle(radius) => (radius, radius, radius),
            Area::Box(width, height) => {
                let (width, height) = (width / 2.0, height / 2.0);
                (width, height, (width * width + height * height).sqrt())
            }
        };
        let up = degrees(height / RADIUS);
        let nearest = (center.latitude.abs() + up).min(90.0);
        // At a pole every longitude is near.
        let half = libm::sin((width / RADIUS / 2.0).min(PI / 2.0));
        let aside = degrees(2.0 * libm::asin((half / libm::cos(radians(nearest))).min(1.0)));
        let (south, north) = (center.latitude - up, center.latitude + up);
        let (west, east) = (center.longitude - aside, center.longitude + aside);
        let mut bits = bits_for(radius, center.latitude);
        loop {
            let last = (1 << bits) - 1;
            let cell = Cell {
                latitude: part(center.latitude, LATITUDES, bits).min(last),
                longitude: part(center.longitude, LONGITUDES, bits).min(last),
                bits,
            };
            let lat = ends(cell.latitude, LATITUDES, bits);
            let long = ends(cell.longitude, LONGITUDES, bits);
            let (tall, wide) = (lat.1 - lat.0, long.1 - long.0);
            // The cell and its neighbours must cover the whole area.
            let holds = south >= lat.0 - tall
                && north <= lat.1 + tall
                && west >= long.0 - wide
                && east <= long.1 + wide;
            if !holds && bits > 1 {
                bits -= 1;
                continue;
            }
            let wanted = |from: bool, to: bool| {
                [(-1, from), (0, true), (1, to)].into_iter().filter(|(_, is)| *is).map(|(by, _)| by)
            };
            let all = bits == 1;
            let mut found: Vec<(u64, u64)> = wanted(all || south < lat.0, all || north > lat.1)
                .flat_map(|up| {
                    wanted(all || west < long.0, all || east > long.1)
                        .flat_map(move |aside| cell.beside(up, aside).and_edges())
                })
                .map(Cell::scores)
                .collect();
            found.sort_unstable();
            found.dedup();
            return found;
        }
    }
}

/// Returns the bits of the finest grid in which nine cells may cover the circle.
fn bits_for(radius: f64, latitude: f64) -> u32 {
    let mut bits = BITS + 2;
    let mut size = MERCATOR / (1_u64 << bits) as f64;
    // Cells are narrower near the poles.
    let radius = radius / libm::cos(radians(latitude)).max(0.01);
    while size < radius && bits > 1 {
        (bits, size) = (bits - 1, size * 2.0);
    }
    bits.clamp(1, BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Coordinates from Wikipedia.
    const PALERMO: Point = Point { longitude: 13.361389, latitude: 38.115556 };
    const CATANIA: Point = Point { longitude: 15.087269, latitude: 37.502669 };

    #[test]
    fn geohashes_and_distances_match_known_values() {
        assert_eq!(PALERMO.name(), "sqc8b49rny0");
        assert_eq!(PALERMO.score(), 3_479_099_956_230_698);
        let (one, two) = (PALERMO.score() as f64, CATANIA.score() as f64);
        let distance = Point::of_score(one).distance(Point::of_score(two));
        assert_eq!(format!("{distance:.4}"), "166274.1516");
        assert_eq!(Point::new(0.0, 86.0), None);
        assert_eq!(Point::new(f64::NAN, 0.0), None);
    }

    /// Every point in the area has a score in one of the ranges.
    #[test]
    fn score_ranges_cover_every_point_in_the_search_area() {
        let mut state = 7_u64;
        let mut draw = |from: f64, to: f64| {
            state = crate::number::mix(state.wrapping_add(1));
            from + (state >> 11) as f64 / (1_u64 << 53) as f64 * (to - from)
        };
        let mut near = 0;
        let mut edge = 0;
        for _ in 0..200_000 {
            let center = Point { longitude: draw(-180.0, 180.0), latitude: draw(-85.0, 85.0) };
            let size = 10_f64.powf(draw(0.0, 7.5));
            let area = match draw(0.0, 1.0) < 0.5 {
                true => Area::Circle(size),
                false => Area::Box(size, 10_f64.powf(draw(0.0, 7.5))),
            };
            let away = degrees(size / RADIUS) * 2.0;
            let longitude = center.longitude + draw(-away, away) * 3.0;
            let longitude = (longitude + 180.0).rem_euclid(360.0) - 180.0;
            let latitude = (center.latitude + draw(-away, away)).clamp(-85.0, 85.0);
            edge += 1;
            let (longitude, latitude) = match edge % 8 {
                0 => (180.0, latitude),
                1 => (longitude, LATITUDES.1),
                _ => (longitude, latitude),
            };
            let score = Point { longitude, latitude }.score();
            if area.reaches(center, Point::of_score(score as f64)).is_some() {
                near += 1;
                let ranges = area.scores(center);
                assert!(ranges.len() <= 25);
                let is_in = ranges.iter().any(|(from, to)| (*from..*to).contains(&score));
                assert!(is_in, "{area:?} around {center:?}: {longitude} {latitude}");
            }
        }
        assert!(near > 20_000, "{near}");
    }
}
