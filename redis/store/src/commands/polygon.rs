//! The area of Valkey's BYPOLYGON. Its edges are straight lines in degrees, so it cannot cross the 180th meridian.

use super::geohash::{Area, Point, RADIUS, degrees, radians};

/// At least three vertices.
pub(super) struct Polygon(pub(super) Vec<Point>);

impl Polygon {
    /// The point from which distances count: the mean direction of the vertices.
    pub(super) fn center(&self) -> Point {
        let [x, y, z] = self.0.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let (east, north) = (radians(vertex.longitude), radians(vertex.latitude));
            let level = libm::cos(north);
            [x + level * libm::cos(east), y + level * libm::sin(east), z + libm::sin(north)]
        });
        let latitude = degrees(libm::atan2(z, (x * x + y * y).sqrt()));
        Point { longitude: degrees(libm::atan2(y, x)), latitude }
    }

    /// A point is inside if a ray to the east crosses an odd number of edges.
    pub(super) fn contains(&self, Point { longitude, latitude }: Point) -> bool {
        let edges = self.0.iter().zip(self.0.last().into_iter().chain(&self.0));
        let crossed = edges.filter(|(one, two)| {
            let (wide, tall) = (two.longitude - one.longitude, two.latitude - one.latitude);
            (one.latitude > latitude) != (two.latitude > latitude)
                && longitude < wide * (latitude - one.latitude) / tall + one.longitude
        });
        crossed.count() % 2 == 1
    }

    /// Returns half-open score ranges that cover it.
    pub(super) fn scores(&self) -> Vec<(u64, u64)> {
        let span = |of: fn(&Point) -> f64| {
            let least = self.0.iter().map(of).fold(f64::INFINITY, f64::min);
            let most = self.0.iter().map(of).fold(least, f64::max);
            // A further meter covers the rounding.
            ((least + most) / 2.0, radians(most - least) * RADIUS + 1.0)
        };
        let ((longitude, width), (latitude, height)) =
            (span(|point| point.longitude), span(|point| point.latitude));
        Area::Box(width, height).scores(Point { longitude, latitude })
    }
}
