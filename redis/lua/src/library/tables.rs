//! `table`.

use super::results::{number, one};
use crate::{
    TableId, Value,
    machine::{Args, Machine, Native, Stop, Values, raised},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("concat", concat),
    ("foreach", foreach),
    ("foreachi", foreachi),
    ("getn", |machine, args| number(machine.heap.table(args.table(1)?).len() as f64)),
    ("insert", insert),
    ("maxn", maxn),
    ("remove", remove),
    ("setn", |_, args| args.table(1).and_then(|_| Err(raised("'setn' is obsolete")))),
    ("sort", sort),
];

fn concat(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let table = args.table(1)?;
    let separator = if args.get(2).is_nil() { (&[][..]).into() } else { args.text(2)? };
    let (from, to) = (args.integer_or(3, 1)?, machine.heap.table(table).len() as i64);
    let to = args.integer_or(4, to)?;
    let mut text: Vec<u8> = vec![];
    for at in from..=to {
        machine.work(1)?;
        let value = machine.get(table, &Value::Number(at as f64));
        let part = Machine::as_text(value).ok_or_else(|| {
            let kind = value.kind();
            raised(format!("invalid value ({kind}) at index {at} in table for 'concat'"))
        })?;
        machine.check_memory(text.len() + part.len() + separator.len())?;
        text.extend_from_slice(&part);
        if at < to {
            text.extend_from_slice(&separator);
        }
    }
    machine.one_text(text)
}

fn foreach(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let (table, function) = (args.table(1)?, args.function(2)?);
    let mut key = Value::Nil;
    while let Some(Some((next, value))) = machine.heap.table(table).next(&key) {
        let result = machine.call(function, vec![next.clone(), value])?.into_iter().next();
        if let Some(result) = result.filter(|result| !result.is_nil()) {
            return one(result);
        }
        key = next;
    }
    Ok(vec![])
}

fn foreachi(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let (table, function) = (args.table(1)?, args.function(2)?);
    for at in 1..=machine.heap.table(table).len() {
        let value = machine.heap.table(table).at(at).clone();
        let values = vec![Value::Number(at as f64), value];
        let result = machine.call(function, values)?.into_iter().next();
        if let Some(result) = result.filter(|result| !result.is_nil()) {
            return one(result);
        }
    }
    Ok(vec![])
}

/// Copies the element at index `from` to index `to`.
fn carry(machine: &mut Machine<'_>, table: TableId, from: i64, to: i64) -> Result<(), Stop> {
    machine.work(1)?;
    let value = machine.get(table, &Value::Number(from as f64)).clone();
    machine.set(table, Value::Number(to as f64), value)
}

fn insert(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let table = args.table(1)?;
    let end = machine.heap.table(table).len() as i64 + 1;
    let place = match args.len() {
        2 => end,
        3 => {
            let place = args.integer(2)?;
            for at in (place..end).rev() {
                carry(machine, table, at, at + 1)?;
            }
            place
        }
        _ => return Err(raised("wrong number of arguments to 'insert'")),
    };
    machine.set(table, Value::Number(place as f64), args.get(args.len()).clone())?;
    Ok(vec![])
}

fn remove(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let table = args.table(1)?;
    let end = machine.heap.table(table).len() as i64;
    let place = args.integer_or(2, end)?;
    if !(1..=end).contains(&place) {
        return Ok(vec![]);
    }
    let removed = machine.get(table, &Value::Number(place as f64)).clone();
    for at in place..end {
        carry(machine, table, at + 1, at)?;
    }
    machine.set(table, Value::Number(end as f64), Value::Nil)?;
    one(removed)
}

fn maxn(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let table = args.table(1)?;
    let (mut most, mut key) = (0.0, Value::Nil);
    while let Some(Some((next, _))) = machine.heap.table(table).next(&key) {
        machine.work(1)?;
        if let Value::Number(number) = next {
            most = f64::max(most, number);
        }
        key = next;
    }
    number(most)
}

fn sort(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let table = args.table(1)?;
    let less = match args.get(2) {
        Value::Nil => None,
        _ => Some(args.function(2)?),
    };
    let length = machine.heap.table(table).len();
    machine.work(length)?;
    let values = (1..=length).map(|at| machine.heap.table(table).at(at).clone()).collect();
    let mut sorting = Sorter { machine, less, values };
    // Write back the partial result even after an error.
    let result = sorting.sort(0, length as isize - 1);
    let values = sorting.values;
    for (value, at) in values.into_iter().zip(1_u32..) {
        machine.set(table, Value::Number(at.into()), value)?;
    }
    result.map(|()| vec![])
}

/// Sorts with exactly the steps of reference Lua. Scripts can observe the order of equal values and
/// the effect of an inconsistent comparator.
struct Sorter<'a, 'h> {
    machine: &'a mut Machine<'h>,
    less: Option<&'a Value>,
    values: Vec<Value>,
}

impl Sorter<'_, '_> {
    fn is_less(&mut self, one: &Value, other: &Value) -> Result<bool, Stop> {
        self.machine.work(1)?;
        match self.less {
            None => self.machine.is_less(one, other).map_err(Stop::with_line),
            Some(less) => {
                let results = self.machine.call(less, vec![one.clone(), other.clone()])?;
                Ok(results.first().is_some_and(Value::is_true))
            }
        }
    }

    /// Exchanges two values if the second one is less than the first.
    fn order(&mut self, one: isize, other: isize) -> Result<bool, Stop> {
        let (one, other) = (one as usize, other as usize);
        let (first, second) = (self.values[one].clone(), self.values[other].clone());
        let is_less = self.is_less(&second, &first)?;
        if is_less {
            self.values.swap(one, other);
        }
        Ok(is_less)
    }

    /// Returns the value at an index. An inconsistent comparator can run out of bounds.
    fn at(&self, at: isize) -> Result<Value, Stop> {
        let value = usize::try_from(at).ok().and_then(|at| self.values.get(at)).cloned();
        value.ok_or_else(|| raised("invalid order function for sorting"))
    }

    fn sort(&mut self, mut low: isize, mut high: isize) -> Result<(), Stop> {
        while low < high {
            self.order(low, high)?;
            if high - low == 1 {
                break;
            }
            // Compute the midpoint from 1-based indexes, as reference Lua does.
            let middle = (low + 1 + high + 1) / 2 - 1;
            if !self.order(low, middle)? {
                self.order(middle, high)?;
            }
            if high - low == 2 {
                break;
            }
            let pivot = self.at(middle)?;
            self.values.swap(middle as usize, high as usize - 1);
            let (mut up, mut down) = (low, high - 1);
            loop {
                up += 1;
                while self.is_less(&self.at(up)?, &pivot)? {
                    if up > high {
                        return Err(raised("invalid order function for sorting"));
                    }
                    up += 1;
                }
                down -= 1;
                while self.is_less(&pivot, &self.at(down)?)? {
                    if down < low {
                        return Err(raised("invalid order function for sorting"));
                    }
                    down -= 1;
                }
                if down < up {
                    break;
                }
                self.values.swap(up as usize, down as usize);
            }
            self.values.swap(high as usize - 1, up as usize);
            // Recurse into the shorter part to bound the depth.
            let (from, to) = match up - low < high - up {
                true => (std::mem::replace(&mut low, up + 1), up - 1),
                false => (up + 1, std::mem::replace(&mut high, up - 1)),
            };
            self.sort(from, to)?;
        }
        Ok(())
    }
}
