//! Operators and their metamethods.

use std::cmp::Ordering;

use bytes::Bytes;

use super::{Event, Machine, Stop, arguments::as_number, raised};
use crate::{Value, number};

/// Maximum length of a metatable lookup chain.
const HANDLERS_MAX: usize = 100;

impl Machine<'_> {
    /// Calls a metamethod and returns its first result.
    fn ask(&mut self, handler: &Value, args: Vec<Value>) -> Result<Value, Stop> {
        Ok(self.call_by(handler, args, true)?.into_iter().next().unwrap_or_default())
    }

    /// Evaluates `table[key]`. `operand` identifies the table in error messages.
    pub(crate) fn index(
        &mut self,
        table: &Value,
        key: &Value,
        operand: u16,
    ) -> Result<Value, Stop> {
        self.charge_for_reading(key, key)?;
        let mut table = table.clone();
        for _ in 0..HANDLERS_MAX {
            if let Value::Table(id) = &table {
                let value = self.heap.table(*id).get(key);
                if !value.is_nil() {
                    return Ok(value.clone());
                }
            }
            match self.heap.handler(&table, Event::Index) {
                Value::Nil if matches!(table, Value::Table(_)) => return Ok(Value::Nil),
                Value::Nil => return Err(Stop::Operand("index", operand, table.kind())),
                handler @ Value::Function(_) => {
                    return self.ask(&handler, vec![table, key.clone()]);
                }
                next => table = next,
            }
        }
        Err(raised("loop in gettable"))
    }

    pub(crate) fn store(
        &mut self,
        table: &Value,
        key: Value,
        value: Value,
        operand: u16,
    ) -> Result<(), Stop> {
        self.charge_for_reading(&key, &key)?;
        let mut table = table.clone();
        for _ in 0..HANDLERS_MAX {
            if let Value::Table(id) = &table
                && (self.heap.table(*id).metatable.is_none()
                    || !self.heap.table(*id).get(&key).is_nil())
            {
                return self.set(*id, key, value).map_err(Stop::with_line);
            }
            match (self.heap.handler(&table, Event::NewIndex), &table) {
                (Value::Nil, Value::Table(id)) => {
                    return self.set(*id, key, value).map_err(Stop::with_line);
                }
                (Value::Nil, _) => return Err(Stop::Operand("index", operand, table.kind())),
                (handler @ Value::Function(_), _) => {
                    return self.call_by(&handler, vec![table, key, value], true).map(drop);
                }
                (next, _) => table = next,
            }
        }
        Err(raised("loop in settable"))
    }

    /// Replaces the top two values with the result of an arithmetic operation.
    #[inline(always)]
    pub(super) fn calculate(&mut self, event: Event, run: fn(f64, f64) -> f64) -> Result<(), Stop> {
        let [.., Value::Number(one), Value::Number(other)] = &mut self.stack[..] else {
            return self.calculate_slowly(event, run);
        };
        *one = run(*one, *other);
        std::mem::forget(self.stack.pop());
        Ok(())
    }

    #[inline(never)]
    fn calculate_slowly(&mut self, event: Event, run: fn(f64, f64) -> f64) -> Result<(), Stop> {
        let other = self.stack.pop().unwrap_or_default();
        let one = self.stack.pop().unwrap_or_default();
        let value = match (as_number(&one), as_number(&other)) {
            (Some(one), Some(other)) => Value::Number(run(one, other)),
            (number, _) => match self.either(&one, &other, event) {
                Value::Nil => {
                    let (operand, wrong) = if number.is_none() { (1, one) } else { (0, other) };
                    return Err(Stop::Operand("perform arithmetic on", operand, wrong.kind()));
                }
                handler => self.ask(&handler, vec![one, other])?,
            },
        };
        self.stack.push(value);
        Ok(())
    }

    /// Returns the metamethod of `one`, or else that of `other`.
    fn either(&self, one: &Value, other: &Value, event: Event) -> Value {
        match self.heap.handler(one, event) {
            Value::Nil => self.heap.handler(other, event),
            handler => handler,
        }
    }

    pub(super) fn negate(&mut self, value: Value) -> Result<Value, Stop> {
        if let Some(number) = as_number(&value) {
            return Ok(Value::Number(-number));
        }
        match self.heap.handler(&value, Event::Negate) {
            Value::Nil => Err(Stop::Operand("perform arithmetic on", 0, value.kind())),
            handler => self.ask(&handler, vec![value.clone(), value]),
        }
    }

    /// Concatenates the top `count` values, from right to left.
    pub(super) fn concat(&mut self, count: usize) -> Result<(), Stop> {
        let mut values = self.stack.split_off(self.stack.len() - count);
        let parts: Option<Vec<Bytes>> = values.iter().map(Machine::as_text).collect();
        if let Some(parts) = parts {
            let joined = self.join(&parts)?;
            self.stack.push(joined);
            return Ok(());
        }
        let (mut right, mut operand) = (values.pop().unwrap_or_default(), 0);
        while let Some(left) = values.pop() {
            right = match (Machine::as_text(&left), Machine::as_text(&right)) {
                (Some(left), Some(right)) => self.join(&[left, right])?,
                (is_text, _) => match self.either(&left, &right, Event::Concat) {
                    Value::Nil => {
                        let (at, wrong) =
                            if is_text.is_some() { (operand, right) } else { (operand + 1, left) };
                        return Err(Stop::Operand("concatenate", at, wrong.kind()));
                    }
                    handler => self.ask(&handler, vec![left, right])?,
                },
            };
            operand += 1;
        }
        self.stack.push(right);
        Ok(())
    }

    /// Concatenates `parts` into a string.
    pub(crate) fn join(&mut self, parts: &[Bytes]) -> Result<Value, Stop> {
        self.check_memory(parts.iter().map(Bytes::len).sum())?;
        self.text(parts.concat())
    }

    pub(super) fn are_equal(&mut self, one: &Value, other: &Value) -> Result<bool, Stop> {
        self.charge_for_reading(one, other)?;
        if one == other {
            return Ok(true);
        }
        if !matches!((one, other), (Value::Table(_), Value::Table(_))) {
            return Ok(false);
        }
        match self.common(one, other, Event::Equal) {
            Value::Nil => Ok(false),
            handler => Ok(self.ask(&handler, vec![one.clone(), other.clone()])?.is_true()),
        }
    }

    /// Charges for a comparison of two long strings.
    #[inline]
    fn charge_for_reading(&mut self, one: &Value, other: &Value) -> Result<(), Stop> {
        match (one, other) {
            (Value::String(one), Value::String(other)) if one.len() >= 256 => {
                self.charge(one.len().min(other.len()) as u64 / 256)
            }
            _ => Ok(()),
        }
    }

    /// The metamethod that both values share, or nil if there is none.
    fn common(&self, one: &Value, other: &Value, event: Event) -> Value {
        let handler = self.heap.handler(one, event);
        if handler == self.heap.handler(other, event) { handler } else { Value::Nil }
    }

    fn order(one: &Value, other: &Value) -> Option<Option<Ordering>> {
        match (one, other) {
            (Value::Number(one), Value::Number(other)) => Some(one.partial_cmp(other)),
            (Value::String(one), Value::String(other)) => Some(Some(one[..].cmp(&other[..]))),
            _ => None,
        }
    }

    pub(crate) fn is_less(&mut self, one: &Value, other: &Value) -> Result<bool, Stop> {
        self.charge_for_reading(one, other)?;
        if let Some(order) = Machine::order(one, other) {
            return Ok(order == Some(Ordering::Less));
        }
        match self.common(one, other, Event::Less) {
            Value::Nil => Err(not_comparable(one, other)),
            handler => Ok(self.ask(&handler, vec![one.clone(), other.clone()])?.is_true()),
        }
    }

    pub(super) fn is_less_or_equal(&mut self, one: &Value, other: &Value) -> Result<bool, Stop> {
        self.charge_for_reading(one, other)?;
        if let Some(order) = Machine::order(one, other) {
            return Ok(matches!(order, Some(Ordering::Less | Ordering::Equal)));
        }
        match self.common(one, other, Event::LessOrEqual) {
            Value::Nil if self.common(one, other, Event::Less).is_nil() => {
                Err(not_comparable(one, other))
            }
            Value::Nil => Ok(!self.is_less(other, one)?),
            handler => Ok(self.ask(&handler, vec![one.clone(), other.clone()])?.is_true()),
        }
    }

    /// Converts a value as `tostring` does.
    pub(crate) fn show(&mut self, value: &Value) -> Result<Value, Stop> {
        let handler = self.heap.handler(value, Event::ToString);
        if !handler.is_nil() {
            return self.ask(&handler, vec![value.clone()]);
        }
        let text = match value {
            Value::String(_) => return Ok(value.clone()),
            Value::Number(number) => number::show(*number),
            Value::Nil => "nil".into(),
            Value::Boolean(truth) => truth.to_string(),
            // Reference Lua prints addresses, which would differ between replicas.
            Value::Table(table) => format!("table: 0x{:08x}", table.0),
            Value::Function(function) => format!("function: 0x{:08x}", function.0),
            Value::Thread(thread) => format!("thread: 0x{:08x}", thread.0),
            Value::Null | Value::Shared(_) => "userdata: (nil)".into(),
        };
        self.text(text)
    }
}

fn not_comparable(one: &Value, other: &Value) -> Stop {
    let (one, other) = (one.kind(), other.kind());
    raised(match one == other {
        true => format!("attempt to compare two {one} values"),
        false => format!("attempt to compare {one} with {other}"),
    })
}
