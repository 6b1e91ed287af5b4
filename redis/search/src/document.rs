//! Takes the values of fields from a hash or a JSON document.

use bytes::Bytes;
use quorate_json::{Node, Number, Path, Type, Work};

use crate::{
    arguments::number,
    cell::Cell,
    limits::RESULT_BYTES_MAX,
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

/// One of the values that a document has for a field of its index.
pub(crate) enum Value<'a> {
    Text(&'a [u8]),
    /// A number, a point or a vector.
    Numbers(&'a [f64]),
}

/// A value does not have the type of its field, or takes too long to find, so its document is not indexed.
pub(crate) struct Misfit;

/// The latitude and the longitude of `lon,lat`.
pub(crate) fn point(text: &[u8]) -> Option<[f64; 2]> {
    let at = text.iter().position(|it| b", ".contains(it))?;
    let (longitude, latitude) = (number(&text[..at])?, number(text[at + 1..].trim_ascii())?);
    (longitude.abs() <= 180.0 && latitude.abs() <= 85.051_128_78).then_some([latitude, longitude])
}

/// It stops once the work is spent, so callers check that. A path to one place costs at most a pass over the document.
fn select<'a>(
    place: &Place,
    document: &'a dyn Document,
    work: &Work,
    take: &mut dyn FnMut(Node<'a>),
) {
    let Some((path, root)) = place.path.as_ref().zip(document.json()) else { return };
    match path.is_static().then(|| path.select(root, &Work::default())) {
        Some(Ok(only)) => only.into_iter().for_each(take),
        _ => _ = path.visit(root, work, take),
    }
}

fn vector(shape: &VectorShape, node: Node<'_>) -> Option<Vec<f64>> {
    let numbers: Vec<f64> =
        node.children().map(|it| it.number().map(Number::to_f64)).collect::<Option<_>>()?;
    (node.kind() == Type::Array && numbers.len() == shape.dimensions).then_some(numbers)
}

/// Passes on a JSON value, if it has the type of its field.
fn convert(kind: &Kind, node: Node<'_>, take: &mut dyn FnMut(Value<'_>)) -> Option<()> {
    match kind {
        _ if node.kind() == Type::Null => {}
        Kind::Tag(_) if node.kind() == Type::Boolean => take(Value::Text(&node.text())),
        Kind::Text(_) | Kind::Tag(_) | Kind::Shape => take(Value::Text(&node.string()?)),
        Kind::Number => take(Value::Numbers(&[node.number()?.to_f64()])),
        Kind::Point => take(Value::Numbers(&point(&node.string()?)?)),
        Kind::Vector(shape) => take(Value::Numbers(&vector(shape, node)?)),
    }
    Some(())
}

/// Passes on the values of a field one at a time, since a path may select millions. Returns whether the document has the field.
pub(crate) fn values(
    field: &Field,
    document: &dyn Document,
    work: &Work,
    take: &mut dyn FnMut(Value<'_>),
) -> Result<bool, Misfit> {
    if field.place.path.is_none() {
        let Some(text) = document.field(&field.place.text) else { return Ok(false) };
        match &field.kind {
            Kind::Text(_) | Kind::Tag(_) | Kind::Shape => take(Value::Text(text)),
            Kind::Number => take(Value::Numbers(&[number(text).ok_or(Misfit)?])),
            Kind::Point => take(Value::Numbers(&point(text).ok_or(Misfit)?)),
            Kind::Vector(shape) => take(Value::Numbers(&shape.decode(text).or(Err(Misfit))?)),
        }
        return Ok(true);
    }
    let (mut only, mut count, mut fits) = (None, 0, true);
    let mut pass = |node| fits = fits && convert(&field.kind, node, take).is_some();
    select(&field.place, document, work, &mut |node| {
        count += 1;
        match count {
            1 => only = Some(node),
            _ => only.take().into_iter().chain([node]).for_each(&mut pass),
        }
    });
    match only {
        Some(only) if only.kind() == Type::Array && !matches!(field.kind, Kind::Vector(_)) => {
            only.children().for_each(pass)
        }
        only => only.into_iter().for_each(pass),
    }
    (fits && !work.is_spent()).then_some(count > 0).ok_or(Misfit)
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
    let (mut first, mut all) = (None, vec![]);
    select(place, document, work, &mut |node| {
        // The caller refuses a longer result.
        if gives_all && all.len() <= RESULT_BYTES_MAX {
            all.push(if first.is_none() { b'[' } else { b',' });
            node.put_text(&mut all);
        }
        first.get_or_insert(node);
    });
    let is_static = place.path.as_ref().is_some_and(Path::is_static);
    let first = first.filter(|_| is_static || !work.is_spent())?;
    if gives_all {
        all.push(b']');
        return Some(Cell::Text(all.into()));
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
