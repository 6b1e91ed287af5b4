//! Vectors, and their exact distances.

use std::ops::{Add, Mul, Sub};

use smallvec::SmallVec;

use crate::{Error, arguments::Arguments, columns::at, error::check, limits::DIMENSIONS_MAX};

/// Each lane has a sum of its own. So the compiler may use vector instructions, and every processor gets the same result.
const LANES: usize = 16;
/// Vectors are kept in blocks of this many, so that growing copies few.
const BLOCK_ROWS: usize = 64;

/// The name of a type of numbers, its size, and its decoder.
type Element = (&'static str, usize, fn(&[u8]) -> f64);

fn bits<const N: usize>(bytes: &[u8]) -> [u8; N] {
    std::array::from_fn(|at| bytes[at])
}

fn half(bytes: &[u8]) -> f64 {
    let bits = u16::from_le_bytes(bits(bytes));
    let (exponent, fraction) = (i32::from(bits >> 10 & 31), f64::from(bits & 1023));
    let size = match exponent {
        0 => libm::ldexp(fraction, -24),
        31 => f64::INFINITY,
        _ => libm::ldexp(1024.0 + fraction, exponent - 25),
    };
    if bits >> 15 == 1 { -size } else { size }
}

const ELEMENTS: [Element; 6] = [
    ("FLOAT32", 4, |it| f32::from_le_bytes(bits(it)).into()),
    ("FLOAT64", 8, |it| f64::from_le_bytes(bits(it))),
    ("FLOAT16", 2, half),
    ("BFLOAT16", 2, |it| f32::from_le_bytes([0, 0, it[0], it[1]]).into()),
    ("INT8", 1, |it| it[0].cast_signed().into()),
    ("UINT8", 1, |it| it[0].into()),
];

/// The definition of a vector field.
#[derive(Clone, Debug)]
pub(crate) struct VectorShape {
    pub(crate) algorithm: &'static str,
    pub(crate) element: Element,
    pub(crate) dimensions: usize,
    pub(crate) metric: &'static str,
    /// The parameters of a graph, which only `FT.INFO` shows.
    pub(crate) tuning: Vec<(&'static str, usize)>,
}

impl VectorShape {
    pub(crate) fn parse(args: &mut Arguments<'_>) -> Result<VectorShape, Error> {
        let algorithm = args.choice(&["FLAT", "HNSW", "SVS-VAMANA"].map(|it| (it, it)))?;
        let args = &mut Arguments::new(algorithm, args.list()?);
        let (mut element, mut dimensions, mut metric) = (None, 0, None);
        let (mut links, mut candidates) = (16, 200);
        while let Some(keyword) = args.keyword() {
            match keyword.as_str() {
                "TYPE" => element = Some(args.choice(&ELEMENTS.map(|it| (it.0, it)))?),
                "DIM" => dimensions = args.count()?,
                "DISTANCE_METRIC" => {
                    metric = Some(args.choice(&["L2", "IP", "COSINE"].map(|it| (it, it)))?)
                }
                "M" => links = args.count()?,
                "EF_CONSTRUCTION" => candidates = args.count()?,
                "INITIAL_CAP"
                | "BLOCK_SIZE"
                | "EF_RUNTIME"
                | "EPSILON"
                | "COMPRESSION"
                | "GRAPH_MAX_DEGREE"
                | "CONSTRUCTION_WINDOW_SIZE"
                | "SEARCH_WINDOW_SIZE"
                | "TRAINING_THRESHOLD"
                | "REDUCE"
                | "RERANK" => {
                    args.word()?;
                }
                _ => return Err(Error::Argument(keyword)),
            }
        }
        check("DIM", dimensions, DIMENSIONS_MAX)?;
        let (Some(element), 1.., Some(metric)) = (element, dimensions, metric) else {
            return Err(Error::Expected(algorithm.to_owned(), "TYPE, DIM and DISTANCE_METRIC"));
        };
        let tuning = if algorithm == "HNSW" {
            vec![("M", links), ("ef_construction", candidates)]
        } else {
            vec![]
        };
        Ok(VectorShape { algorithm, element, dimensions, metric, tuning })
    }

    /// Decodes the little-endian numbers of a vector.
    pub(crate) fn decode(&self, blob: &[u8]) -> Result<Vec<f64>, Error> {
        let (_, size, decode) = self.element;
        match blob.len() == size * self.dimensions {
            true => Ok(blob.chunks(size).map(decode).collect()),
            false => Err(Error::VectorSize(blob.len(), size * self.dimensions)),
        }
    }
}

pub(crate) trait Lane:
    Copy + Default + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> + Into<f64>
{
    fn of(number: f64) -> Self;
}

impl Lane for f32 {
    fn of(number: f64) -> f32 {
        number as f32
    }
}

impl Lane for f64 {
    fn of(number: f64) -> f64 {
        number
    }
}

#[inline]
fn sum<T: Lane>(one: &[T], other: &[T], term: impl Fn(T, T) -> T) -> T {
    let ((chunks, rest), (other_chunks, other_rest)) =
        (one.as_chunks::<LANES>(), other.as_chunks::<LANES>());
    let mut sums = [T::default(); LANES];
    for (one, other) in chunks.iter().zip(other_chunks) {
        for lane in 0..LANES {
            sums[lane] = sums[lane] + term(one[lane], other[lane]);
        }
    }
    let rest = rest.iter().zip(other_rest).map(|(one, other)| term(*one, *other));
    sums.into_iter().chain(rest).fold(T::default(), |all, one| all + one)
}

/// The vectors of one field. A document may have several.
pub(crate) trait Vectors: Send + Sync {
    /// Adds a vector of a document. Returns the memory that it takes.
    fn add(&mut self, id: u32, vector: &[f64]) -> u64;

    fn remove(&mut self, id: u32);

    /// Returns the function that gives a document's least distance from a vector.
    fn measure<'a>(&'a self, query: &[f64]) -> Box<dyn Fn(u32) -> Option<f64> + 'a>;
}

struct Rows<T> {
    dimensions: usize,
    metric: &'static str,
    /// Each with the number of its rows in use. An unused one is empty, since its memory counts nowhere.
    blocks: Vec<(Vec<T>, usize)>,
    free: Vec<u32>,
    of_document: Vec<SmallVec<u32, 4>>,
}

pub(crate) fn vectors(shape: &VectorShape) -> Box<dyn Vectors> {
    fn new<T>(&VectorShape { dimensions, metric, .. }: &VectorShape) -> Box<Rows<T>> {
        Box::new(Rows { dimensions, metric, blocks: vec![], free: vec![], of_document: vec![] })
    }
    if shape.element.1 == size_of::<f64>() { new::<f64>(shape) } else { new::<f32>(shape) }
}

impl<T: Lane> Rows<T> {
    /// For the cosine, a vector gets the length 1.
    fn prepared(&self, vector: &[f64]) -> Vec<T> {
        let length = (self.metric == "COSINE").then(|| sum(vector, vector, Mul::mul).sqrt());
        let length = length.filter(|it| *it > 0.0).unwrap_or(1.0);
        vector.iter().map(|it| T::of(it / length)).collect()
    }

    fn place(&self, row: u32) -> (usize, std::ops::Range<usize>) {
        let start = row as usize % BLOCK_ROWS * self.dimensions;
        (row as usize / BLOCK_ROWS, start..start + self.dimensions)
    }
}

impl<T: Lane + Send + Sync> Vectors for Rows<T> {
    fn add(&mut self, id: u32, vector: &[f64]) -> u64 {
        if self.free.is_empty() {
            let first = (self.blocks.len() * BLOCK_ROWS) as u32;
            self.free.extend((first..first + BLOCK_ROWS as u32).rev());
            self.blocks.push((vec![], 0));
        }
        let (row, vector) = (self.free.pop().unwrap_or_default(), self.prepared(vector));
        let (block, range) = self.place(row);
        let (block, used) = &mut self.blocks[block];
        if *used == 0 {
            *block = vec![T::default(); BLOCK_ROWS * self.dimensions];
        }
        *used += 1;
        block[range].copy_from_slice(&vector);
        at(&mut self.of_document, id).push(row);
        size_of_val(&vector[..]) as u64
    }

    fn remove(&mut self, id: u32) {
        for row in self.of_document.get_mut(id as usize).map(std::mem::take).unwrap_or_default() {
            let (block, used) = &mut self.blocks[row as usize / BLOCK_ROWS];
            *used -= 1;
            if *used == 0 {
                *block = vec![];
            }
            self.free.push(row);
        }
    }

    fn measure<'a>(&'a self, query: &[f64]) -> Box<dyn Fn(u32) -> Option<f64> + 'a> {
        let (query, is_euclidean) = (self.prepared(query), self.metric == "L2");
        Box::new(move |id| {
            let distances = self.of_document.get(id as usize)?.iter().map(|row| {
                let (block, range) = self.place(*row);
                let vector = &self.blocks[block].0[range];
                let distance: f64 = match is_euclidean {
                    true => sum(vector, &query, |one, other| (one - other) * (one - other)).into(),
                    false => (T::of(1.0) - sum(vector, &query, Mul::mul)).into(),
                };
                // Processors differ in the bits of NaN.
                if distance.is_nan() { f64::INFINITY } else { distance }
            });
            distances.reduce(f64::min)
        })
    }
}
