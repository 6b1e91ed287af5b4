//! Takes the values of fields from a hash or a JSON document.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_json::{Node, Number, Type, Work};

use crate::{
    arguments::number,
    cell::Cell,
    schema::{Field, Kind, Place},
    text::folded,
    vectors::VectorShape,
};

/// A stored value, as an index reads it.
pub trait Document {
    /// The root of a JSON document. A hash has none.
    fn json(&self) -> Option<Node<'_>>;

    /// A field of a hash.
    fn field(&self, name: &[u8]) -> Option<&[u8]>;

    /// All fields of a hash.
    fn fields(&self) -> Vec<(&[u8], &[u8])>;
}

/// What a document has for one field of its index.
pub(crate) enum Values<'a> {
    Texts(Vec<Cow<'a, [u8]>>),
    /// Numbers, points or vectors.
    Numbers(Vec<Vec<f64>>),
}

/// A value does not have the type of its field, or takes too long to find, so its document is not indexed.
pub(crate) struct Misfit;

/// The latitude and the longitude of `lon,lat`.
pub(crate) fn point(text: &[u8]) -> Option<[f64; 2]> {
    let at = text.iter().position(|it| b", ".contains(it))?;
    let (longitude, latitude) = (number(&text[..at])?, number(text[at + 1..].trim_ascii())?);
    (longitude.abs() <= 180.0 && latitude.abs() <= 85.051_128_78).then_some([latitude, longitude])
}

/// It finds nothing once the work is spent, so callers check that. A path to one place costs at most a pass over the document.
fn select<'a>(place: &Place, document: &'a dyn Document, work: &Work) -> Vec<Node<'a>> {
    let Some((path, root)) = place.path.as_ref().zip(document.json()) else { return vec![] };
    let select = |work| path.select(root, work).ok();
    let own = Work::default();
    path.is_static().then(|| select(&own)).flatten().or_else(|| select(work)).unwrap_or_default()
}

fn vector(shape: &VectorShape, node: Node<'_>) -> Option<Vec<f64>> {
    let numbers: Vec<f64> =
        node.children().map(|it| it.number().map(Number::to_f64)).collect::<Option<_>>()?;
    (node.kind() == Type::Array && numbers.len() == shape.dimensions).then_some(numbers)
}

fn all<T>(values: impl Iterator<Item = Option<T>>) -> Result<Vec<T>, Misfit> {
    values.collect::<Option<_>>().ok_or(Misfit)
}

/// Returns the values of a field, or `None` if the document lacks it.
pub(crate) fn values<'a>(
    field: &Field,
    document: &'a dyn Document,
    work: &Work,
) -> Result<Option<Values<'a>>, Misfit> {
    if field.place.path.is_none() {
        let Some(text) = document.field(&field.place.text) else { return Ok(None) };
        let numbers = match &field.kind {
            Kind::Text(_) | Kind::Tag(_) | Kind::Shape => {
                return Ok(Some(Values::Texts(vec![text.into()])));
            }
            Kind::Number => number(text).map(|it| vec![it]),
            Kind::Point => point(text).map(Vec::from),
            Kind::Vector(shape) => shape.decode(text).ok(),
        };
        return Ok(Some(Values::Numbers(vec![numbers.ok_or(Misfit)?])));
    }
    let mut nodes = select(&field.place, document, work);
    match nodes[..] {
        [] => return Ok(None),
        [only] if only.kind() == Type::Array && !matches!(field.kind, Kind::Vector(_)) => {
            nodes = only.children().collect()
        }
        _ => {}
    }
    let nodes = nodes.into_iter().filter(|it| it.kind() != Type::Null);
    let tag =
        |node: Node<'a>| node.string().or((node.kind() == Type::Boolean).then(|| node.text()));
    Ok(Some(match &field.kind {
        Kind::Text(_) | Kind::Shape => Values::Texts(all(nodes.map(Node::string))?),
        Kind::Tag(_) => Values::Texts(all(nodes.map(tag))?),
        Kind::Number => Values::Numbers(all(nodes.map(|it| Some(vec![it.number()?.to_f64()])))?),
        Kind::Point => Values::Numbers(all(nodes.map(|it| point(&it.string()?).map(Vec::from)))?),
        Kind::Vector(shape) => Values::Numbers(all(nodes.map(|it| vector(shape, it)))?),
    }))
}

/// The text by which a field sorts.
pub(crate) fn sort_text(field: &Field, text: &[u8]) -> Bytes {
    if field.has("SORTABLE") && !field.has("UNF") {
        folded(text).into()
    } else {
        Bytes::copy_from_slice(text)
    }
}

/// The value at a place as a reply has it, or `None` if there is none. From dialect 3 on, a path gives an array of all its values.
pub(crate) fn cell(
    place: &Place,
    document: &dyn Document,
    gives_all: bool,
    work: &Work,
) -> Option<Cell> {
    if place.path.is_none() {
        return document.field(&place.text).map(Cell::of_text);
    }
    let nodes = select(place, document, work);
    let first = *nodes.first()?;
    if gives_all {
        let texts = Vec::from_iter(nodes.iter().map(|it| it.text())).join(&b',');
        return Some(Cell::Text([b"[", &texts[..], b"]"].concat().into()));
    }
    Some(match (first.kind(), first.number()) {
        (_, Some(Number::Integer(whole))) if whole.unsigned_abs() >> f64::MANTISSA_DIGITS > 0 => {
            Cell::of_text(&first.text())
        }
        (_, Some(number)) => Cell::Number(number.to_f64()),
        (Type::Null, _) => Cell::Null,
        (Type::Boolean, _) => Cell::of_truth(first.is_true()),
        _ => Cell::of_text(&first.string().unwrap_or_else(|| first.text())),
    })
}

/// The whole document as a reply has it.
pub(crate) fn cells(document: &dyn Document, gives_all: bool) -> Vec<(Bytes, Cell)> {
    let text = match document.json().map(Node::text) {
        None => {
            let pair = |(name, value)| (Bytes::copy_from_slice(name), Cell::of_text(value));
            return document.fields().into_iter().map(pair).collect();
        }
        Some(text) if gives_all => [b"[", &*text, b"]"].concat(),
        Some(text) => text.into_owned(),
    };
    vec![(Bytes::from_static(b"$"), Cell::Text(text.into()))]
}
