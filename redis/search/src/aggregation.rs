//! The steps of `FT.AGGREGATE`. They run on the rows of all groups together.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    Error,
    arguments::{Arguments, number},
    cell::Cell,
    error::{check, shown},
    expression::Expression,
    limits::{PROPERTIES_MAX, RESULT_BYTES_MAX},
    query::Parameters,
};

/// The named values of one result.
pub(crate) type Cells = Vec<(Bytes, Cell)>;

/// A sort keeps this many rows, unless it has `MAX` or a `LIMIT` follows it.
const SORTED_ROWS: usize = 10;

const REDUCERS: [&str; 11] = [
    "COUNT",
    "COUNT_DISTINCT",
    "COUNT_DISTINCTISH",
    "SUM",
    "MIN",
    "MAX",
    "AVG",
    "STDDEV",
    "QUANTILE",
    "TOLIST",
    "FIRST_VALUE",
];

/// Properties, each with whether it descends.
type Order = Vec<(Bytes, bool)>;

#[derive(Clone, Debug)]
pub(crate) struct Reducer {
    function: &'static str,
    property: Option<Bytes>,
    quantile: f64,
    order: Order,
    name: Bytes,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Apply(Bytes, Expression),
    Filter(Expression),
    Group(Vec<Bytes>, Vec<Reducer>),
    Sort(Order, Option<usize>),
    Limit(usize, usize),
}

/// The name of a property, which may have an `@` before it.
pub(crate) fn property(word: &Bytes) -> Bytes {
    word.slice(usize::from(word.starts_with(b"@"))..)
}

pub(crate) fn get<'a>(cells: &'a Cells, name: &[u8]) -> &'a Cell {
    cells.iter().find(|it| it.0 == name).map_or(&Cell::Null, |it| &it.1)
}

pub(crate) fn set(cells: &mut Cells, name: &Bytes, cell: Cell) {
    match cells.iter_mut().find(|it| it.0 == name) {
        Some(known) => known.1 = cell,
        None => cells.push((name.clone(), cell)),
    }
}

pub(crate) fn weight(cells: &Cells) -> usize {
    cells.iter().map(|(name, cell)| name.len() + cell.weight()).sum()
}

fn order(args: &mut Arguments<'_>) -> Result<Order, Error> {
    let mut order = vec![];
    while !args.is_empty() {
        order.push((property(args.word()?), !args.takes("ASC") && args.takes("DESC")));
    }
    Ok(order)
}

fn compare(order: &Order, one: &Cells, other: &Cells) -> std::cmp::Ordering {
    let mut orders = order
        .iter()
        .map(|(name, is_descending)| get(one, name).order(get(other, name), *is_descending));
    orders.find(|it| it.is_ne()).unwrap_or(std::cmp::Ordering::Equal)
}

impl Reducer {
    fn parse(outer: &mut Arguments<'_>) -> Result<Reducer, Error> {
        let (function, words) = (outer.choice(&REDUCERS.map(|it| (it, it)))?, outer.list()?);
        let generated = || {
            let words = Vec::from_iter(words.iter().map(property)).join(&b',');
            [b"__generated_alias", function.as_bytes(), &words].concat().to_ascii_lowercase().into()
        };
        let (name, args) = (
            outer.alias()?.map_or_else(generated, Bytes::clone),
            &mut Arguments::new(function, words),
        );
        let property = (function != "COUNT").then(|| args.word().map(property)).transpose()?;
        let quantile = if function == "QUANTILE" {
            number(args.word()?).filter(|it| (0.0..=1.0).contains(it))
        } else {
            Some(0.0)
        };
        let order =
            if function == "FIRST_VALUE" && args.takes("BY") { order(args)? } else { vec![] };
        let quantile =
            quantile.filter(|_| args.is_empty()).ok_or_else(|| args.expected("other arguments"))?;
        Ok(Reducer { function, property, quantile, order, name })
    }

    fn reduce(&self, rows: &[Cells]) -> Cell {
        let name = self.property.as_deref().unwrap_or_default();
        let cells = || rows.iter().map(|it| get(it, name)).filter(|it| **it != Cell::Null);
        let numbers = || cells().filter_map(Cell::number);
        let mean = || numbers().sum::<f64>() / numbers().count() as f64;
        Cell::Number(match self.function {
            "COUNT" => rows.len() as f64,
            "SUM" => numbers().sum(),
            "MIN" => numbers().fold(f64::INFINITY, f64::min),
            "MAX" => numbers().fold(f64::NEG_INFINITY, f64::max),
            "AVG" => mean(),
            "STDDEV" => {
                let mean = mean();
                (numbers().map(|it| (it - mean) * (it - mean)).sum::<f64>()
                    / (numbers().count().max(2) - 1) as f64)
                    .sqrt()
            }
            "QUANTILE" => {
                let mut sorted = Vec::from_iter(numbers().map(Cell::Number));
                sorted.sort_unstable();
                let rank = (self.quantile * sorted.len() as f64).ceil() as usize;
                return sorted
                    .get(rank.saturating_sub(1))
                    .cloned()
                    .unwrap_or(Cell::Number(f64::NAN));
            }
            "TOLIST" => {
                let items = cells().flat_map(|it| {
                    if let Cell::List(items) = it { items } else { std::slice::from_ref(it) }
                });
                return Cell::List(BTreeSet::from_iter(items).into_iter().cloned().collect());
            }
            "FIRST_VALUE" => {
                let first = rows.iter().min_by(|one, other| compare(&self.order, one, other));
                return first.map(|it| get(it, name).clone()).unwrap_or_default();
            }
            _ => BTreeSet::from_iter(cells()).len() as f64,
        })
    }
}

impl Step {
    /// Parses the step that this keyword begins, if any.
    pub(crate) fn parse<'a>(
        keyword: &str,
        args: &mut Arguments<'a>,
    ) -> Result<Option<Unparsed<'a>>, Error> {
        Ok(Some(Unparsed::Other(match keyword {
            "APPLY" => {
                let text = args.word()?;
                return Ok(Some(Unparsed::Apply(args.alias()?.unwrap_or(text), text)));
            }
            "FILTER" => return Ok(Some(Unparsed::Filter(args.word()?))),
            "GROUPBY" => {
                let (names, mut reducers) = (args.list()?.iter().map(property).collect(), vec![]);
                while args.takes("REDUCE") {
                    reducers.push(Reducer::parse(args)?);
                }
                Step::Group(names, reducers)
            }
            "SORTBY" => {
                let order = order(&mut Arguments::new(keyword, args.list()?))?;
                Step::Sort(
                    order,
                    args.takes("MAX").then(|| args.count()).transpose()?.filter(|it| *it > 0),
                )
            }
            "LIMIT" => Step::Limit(args.count()?, args.count()?),
            _ => return Ok(None),
        })))
    }

    fn reads(&self) -> Vec<&Bytes> {
        match self {
            Step::Apply(_, expression) | Step::Filter(expression) => expression.properties(),
            Step::Group(names, reducers) => {
                let reduced = reducers
                    .iter()
                    .flat_map(|it| it.property.iter().chain(it.order.iter().map(|it| &it.0)));
                names.iter().chain(reduced).collect()
            }
            Step::Sort(order, _) => order.iter().map(|it| &it.0).collect(),
            Step::Limit(..) => vec![],
        }
    }
}

/// A step whose expression may name parameters that come later.
pub(crate) enum Unparsed<'a> {
    Apply(&'a Bytes, &'a Bytes),
    Filter(&'a Bytes),
    Other(Step),
}

impl Unparsed<'_> {
    pub(crate) fn with(self, parameters: &Parameters) -> Result<Step, Error> {
        Ok(match self {
            Unparsed::Apply(name, text) => {
                Step::Apply(name.clone(), Expression::parse(text, parameters)?)
            }
            Unparsed::Filter(text) => Step::Filter(Expression::parse(text, parameters)?),
            Unparsed::Other(step) => step,
        })
    }
}

/// The properties that some steps read from the documents.
pub(crate) fn inputs(steps: &[Step]) -> Result<Vec<Bytes>, Error> {
    let (mut inputs, mut known, mut is_grouped, mut count) = (vec![], BTreeSet::new(), false, 0);
    for step in steps {
        count += 1
            + step.reads().len()
            + if let Step::Group(_, reducers) = step { reducers.len() } else { 0 };
        check("The number of steps and their properties", count, PROPERTIES_MAX)?;
        for name in step.reads().into_iter().filter(|name| known.insert(*name)) {
            if is_grouped {
                return Err(Error::Property(shown(name)));
            }
            inputs.push(name.clone());
        }
        match step {
            Step::Apply(name, _) => _ = known.insert(name),
            Step::Group(names, reducers) => {
                (known, is_grouped) =
                    (names.iter().chain(reducers.iter().map(|it| &it.name)).collect(), true)
            }
            _ => {}
        }
    }
    Ok(inputs)
}

/// Counts the bytes that the steps make.
struct Room(usize);

impl Room {
    fn take(&mut self, bytes: usize) -> Result<(), Error> {
        self.0 += bytes;
        check("The size of an aggregation", self.0, 4 * RESULT_BYTES_MAX)
    }
}

/// A row with a list belongs to the group of each item.
fn grouped(
    rows: Vec<Cells>,
    names: &[Bytes],
    room: &mut Room,
) -> Result<BTreeMap<Vec<Cell>, Vec<Cells>>, Error> {
    let mut groups: BTreeMap<Vec<Cell>, Vec<Cells>> = BTreeMap::new();
    for row in rows {
        let mut keys = vec![vec![]];
        for name in names {
            let items = match get(&row, name) {
                Cell::List(items) if !items.is_empty() => items,
                cell => std::slice::from_ref(cell),
            };
            room.take(
                (items.len() - 1)
                    .saturating_mul(keys.len())
                    .saturating_mul(2 * weight(&row))
                    .min(usize::MAX / 2),
            )?;
            keys = keys
                .iter()
                .flat_map(|key: &Vec<Cell>| {
                    items.iter().map(|it| [key, std::slice::from_ref(it)].concat())
                })
                .collect();
        }
        let copies = std::iter::repeat_n(row, keys.len());
        keys.into_iter()
            .zip(copies)
            .for_each(|(key, row)| groups.entry(key).or_default().push(row));
    }
    Ok(groups)
}

/// Runs the steps. Also returns the number of rows before the last of them were cut off.
pub(crate) fn run(steps: &[Step], mut rows: Vec<Cells>) -> Result<(usize, Vec<Cells>), Error> {
    let (mut total, mut room) = (rows.len(), Room(0));
    let value = |expression: &Expression, row: &Cells| {
        expression.evaluate(&|name| Some(get(row, name).clone()))
    };
    for (at, step) in steps.iter().enumerate() {
        match step {
            Step::Apply(name, expression) => {
                for row in &mut rows {
                    let cell = value(expression, row)?;
                    room.take(name.len() + cell.weight())?;
                    set(row, name, cell);
                }
            }
            Step::Filter(expression) => {
                let kept = rows.into_iter().filter_map(|row| {
                    value(expression, &row).map(|it| it.is_true().then_some(row)).transpose()
                });
                rows = kept.collect::<Result<_, _>>()?;
                total = rows.len();
            }
            Step::Group(names, reducers) => {
                let row = |(key, rows): (Vec<Cell>, Vec<Cells>)| {
                    let reduced = reducers.iter().map(|it| (it.name.clone(), it.reduce(&rows)));
                    let row: Cells = names.iter().cloned().zip(key).chain(reduced).collect();
                    Ok((weight(&row), row))
                };
                let groups = grouped(rows, names, &mut room)?.into_iter().map(row);
                rows = groups
                    .map(|it: Result<_, Error>| {
                        it.and_then(|(bytes, row)| room.take(bytes).map(|()| row))
                    })
                    .collect::<Result<_, _>>()?;
                total = rows.len();
            }
            Step::Sort(order, most) => {
                rows.sort_by(|one, other| compare(order, one, other));
                let is_limited = steps[at..].iter().any(|it| matches!(it, Step::Limit(..)));
                rows.truncate(most.unwrap_or(if is_limited { usize::MAX } else { SORTED_ROWS }));
            }
            Step::Limit(skipped, count) => {
                rows = rows.into_iter().skip(*skipped).take(*count).collect()
            }
        }
    }
    check("The size of the results", rows.iter().map(weight).sum(), RESULT_BYTES_MAX)
        .map(|()| (total, rows))
}
