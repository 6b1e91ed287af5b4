//! The interpreter loop.

use std::{cell::RefCell, rc::Rc};

use super::{Closure, Event, Function, GLOBALS, Machine, Stop, arguments::as_number, raised};
use crate::{
    Value,
    code::{ALL, Capture, Op},
};

impl Machine<'_> {
    #[inline(always)]
    fn pop(&mut self) -> Value {
        self.stack.pop().unwrap_or_default()
    }

    fn pop_shared(&mut self, into: &Value) {
        let value = self.pop();
        shared(into).replace(value);
    }

    /// Executes a function until it returns or calls another Lua function. `at` is the program
    /// counter.
    pub(super) fn execute(
        &mut self,
        closure: &Closure,
        base: usize,
        at: &mut usize,
    ) -> Result<(), Stop> {
        let (function, constants) = (&*closure.body.prototype, &closure.body.constants);
        let constant = |number: u32| constants[number as usize].clone();
        let place = |place: u16| base + usize::from(place);
        loop {
            let op = function.code[*at];
            *at += 1;
            if self.steps_left == 0 {
                return Err(Stop::TooManySteps);
            }
            self.steps_left -= 1;
            if self.steps_left.is_multiple_of(256) {
                self.attend()?;
                self.check_memory(0)?;
            }
            match op {
                Op::Nil => self.stack.push(Value::Nil),
                Op::True => self.stack.push(Value::Boolean(true)),
                Op::False => self.stack.push(Value::Boolean(false)),
                Op::Constant(number) => match &constants[number as usize] {
                    Value::Number(number) => self.push_number(*number),
                    other => self.stack.push(other.clone()),
                },
                Op::Local(local) => match &self.stack[place(local)] {
                    Value::Number(number) => self.push_number(*number),
                    other => self.stack.push(other.clone()),
                },
                Op::SetLocal(local) => {
                    if let [Value::Number(own), .., Value::Number(number)] =
                        &mut self.stack[place(local)..]
                    {
                        *own = *number;
                        self.drop_last();
                        continue;
                    }
                    let value = self.pop();
                    discard(std::mem::replace(&mut self.stack[place(local)], value));
                }
                Op::Declare(_) => {}
                Op::DeclareShared(local) => self.share(place(local)),
                Op::Shared(local) => {
                    let value = shared(&self.stack[place(local)]).borrow().clone();
                    self.stack.push(value);
                }
                Op::SetShared(local) => {
                    let value = self.pop();
                    shared(&self.stack[place(local)]).replace(value);
                }
                Op::Upvalue(number) => {
                    let value = shared(&closure.upvalues[usize::from(number)]).borrow().clone();
                    self.stack.push(value);
                }
                Op::SetUpvalue(number) => {
                    let cell = &closure.upvalues[usize::from(number)];
                    self.heap.base.iter_mut().for_each(|base| base.save_cell(cell));
                    self.pop_shared(cell);
                }
                Op::Global(name) => {
                    let globals = Value::Table(GLOBALS);
                    let value = self.index(&globals, &constants[name as usize], 0)?;
                    self.stack.push(value);
                }
                Op::SetGlobal(name) => {
                    let (globals, value) = (Value::Table(GLOBALS), self.pop());
                    self.store(&globals, constant(name), value, 0)?;
                }
                Op::Index => {
                    let (key, table) = (self.pop(), self.pop());
                    let value = self.index(&table, &key, 1)?;
                    self.stack.push(value);
                }
                Op::Field(name) => {
                    let table = self.pop();
                    let value = self.index(&table, &constants[name as usize], 0)?;
                    self.stack.push(value);
                }
                Op::Method(name) => {
                    let object = self.pop();
                    let method = self.index(&object, &constants[name as usize], 0)?;
                    self.stack.extend([method, object]);
                }
                Op::Store => {
                    let (value, key, table) = (self.pop(), self.pop(), self.pop());
                    self.store(&table, key, value, 2)?;
                }
                Op::StoreField(name) => {
                    let (value, table) = (self.pop(), self.pop());
                    self.store(&table, constant(name), value, 1)?;
                }
                Op::StoreAt(below) => {
                    let (value, below) = (self.pop(), place(below));
                    let (table, key) = (self.stack[below].clone(), self.stack[below + 1].clone());
                    self.store(&table, key, value, u16::MAX - 1)?;
                }
                Op::StoreInto(table) => {
                    let (value, key) = (self.pop(), self.pop());
                    if let Value::Table(table) = self.stack[place(table)] {
                        self.set(table, key, value).map_err(Stop::with_line)?;
                    }
                }
                Op::NewTable { array, others } => {
                    self.attend()?;
                    self.charge(2 * super::OBJECT_STEPS)?;
                    let table = self.heap.add_table(array.into(), others.into());
                    self.stack.push(Value::Table(table));
                }
                Op::StoreList { place: table, first } => {
                    let values = self.stack.split_off(place(table) + 1);
                    if let Value::Table(table) = self.stack[place(table)] {
                        self.work(values.len())?;
                        let table = self.heap.table_mut(table)?;
                        table.reserve(first as usize - 1 + values.len());
                        for (value, number) in values.into_iter().zip(first..) {
                            table.set(Value::Number(number.into()), value);
                        }
                    }
                }
                Op::Closure(number) => {
                    self.attend()?;
                    self.charge(super::OBJECT_STEPS)?;
                    let body = closure.body.inner(number as usize, &self.heap.memory);
                    let captured = |capture: &Capture| match capture {
                        Capture::Local(local) => self.stack[place(*local)].clone(),
                        Capture::Upvalue(upvalue) => {
                            closure.upvalues[usize::from(*upvalue)].clone()
                        }
                    };
                    let upvalues = body.prototype.captures.iter().map(captured).collect();
                    let made = Function::Lua(Rc::new(Closure { body, upvalues }));
                    let made = self.heap.add_function(made);
                    self.stack.push(Value::Function(made));
                }
                Op::Varargs { results } => {
                    let frame = self.frames.last();
                    let values = frame.map_or(vec![], |frame| frame.varargs.clone());
                    self.work(values.len())?;
                    self.give(values, results);
                }
                Op::Call { args, is_open, results } => {
                    self.attend()?;
                    let count = usize::from(args) + if is_open { self.open } else { 0 };
                    let last = self.frames.len() - 1;
                    self.frames[last].at = *at;
                    self.enter(count, results, true)?;
                    if self.frames.len() > last + 1 {
                        return Ok(());
                    }
                }
                Op::TailCall { args, is_open } => {
                    self.attend()?;
                    let count = usize::from(args) + if is_open { self.open } else { 0 };
                    let last = self.frames.len() - 1;
                    self.frames[last].at = *at;
                    self.enter(count, ALL, true)?;
                    if self.frames.len() > last + 1 {
                        self.replace_caller();
                        return Ok(());
                    }
                }
                Op::Return { count, is_open } => {
                    let count = usize::from(count) + if is_open { self.open } else { 0 };
                    self.leave(count);
                    return Ok(());
                }
                Op::Add => self.calculate(Event::Add, |one, other| one + other)?,
                Op::Subtract => self.calculate(Event::Subtract, |one, other| one - other)?,
                Op::Multiply => self.calculate(Event::Multiply, |one, other| one * other)?,
                Op::Divide => self.calculate(Event::Divide, |one, other| one / other)?,
                Op::Modulo => {
                    self.calculate(Event::Modulo, |one, other| one - floor(one / other) * other)?
                }
                Op::Power => self.calculate(Event::Power, libm::pow)?,
                Op::Negate => {
                    let operand = self.pop();
                    let value = self.negate(operand)?;
                    self.stack.push(value);
                }
                Op::Not => {
                    let truth = self.pop().is_true();
                    self.stack.push(Value::Boolean(!truth));
                }
                Op::Length => {
                    let length = match self.pop() {
                        Value::String(text) => text.len(),
                        Value::Table(table) => self.heap.table(table).len(),
                        other => return Err(Stop::Operand("get length of", 0, other.kind())),
                    };
                    self.stack.push(Value::Number(length as f64));
                }
                Op::Concat(count) => self.concat(count.into())?,
                Op::Equal | Op::Unequal => {
                    let (other, one) = (self.pop(), self.pop());
                    let are_equal = self.are_equal(&one, &other)?;
                    self.stack.push(Value::Boolean(are_equal == (op == Op::Equal)));
                }
                Op::Less | Op::LessOrEqual | Op::Greater | Op::GreaterOrEqual => {
                    if let [.., Value::Number(one), Value::Number(other)] = self.stack[..] {
                        let (one, other) = if matches!(op, Op::Less | Op::LessOrEqual) {
                            (one, other)
                        } else {
                            (other, one)
                        };
                        let holds = one < other
                            || one == other && matches!(op, Op::LessOrEqual | Op::GreaterOrEqual);
                        self.drop_last();
                        self.drop_last();
                        self.push_plain(|| Value::Boolean(holds));
                        continue;
                    }
                    let (other, one) = (self.pop(), self.pop());
                    let holds = match op {
                        Op::Less => self.is_less(&one, &other)?,
                        Op::LessOrEqual => self.is_less_or_equal(&one, &other)?,
                        Op::Greater => self.is_less(&other, &one)?,
                        _ => self.is_less_or_equal(&other, &one)?,
                    };
                    self.stack.push(Value::Boolean(holds));
                }
                Op::Jump(to) => *at = to as usize,
                Op::JumpIfFalse(to) => {
                    if !self.stack.last().is_some_and(Value::is_true) {
                        *at = to as usize;
                    }
                    self.drop_last();
                }
                Op::And(to) | Op::Or(to) => {
                    let is_true = self.stack.last().is_some_and(Value::is_true);
                    if is_true == matches!(op, Op::Or(_)) {
                        *at = to as usize;
                    } else {
                        self.pop();
                    }
                }
                Op::ForPrepare(first) => {
                    let first = place(first);
                    let mut numbers = [0.0; 3];
                    let whats = ["initial value", "limit", "step"];
                    for ((number, what), at) in numbers.iter_mut().zip(whats).zip(first..) {
                        let wrong = || raised(format!("'for' {what} must be a number"));
                        *number = as_number(&self.stack[at]).ok_or_else(wrong)?;
                        self.stack[at] = Value::Number(*number);
                    }
                    self.stack[first] = Value::Number(numbers[0] - numbers[2]);
                }
                Op::ForNext { place: first, exit } => {
                    let [Value::Number(number), Value::Number(limit), Value::Number(step)] =
                        &mut self.stack[place(first)..place(first) + 3]
                    else {
                        return Err(raised("'for' needs numbers"));
                    };
                    *number += *step;
                    let (number, limit) = (*number, *limit);
                    let goes_on = if *step > 0.0 { number <= limit } else { limit <= number };
                    match goes_on {
                        true => self.push_number(number),
                        false => *at = exit as usize,
                    }
                }
                Op::ForEach { place: first, exit } => {
                    let variable = place(first) + 3;
                    match self.stack[variable].clone() {
                        Value::Nil => {
                            self.stack.truncate(variable);
                            *at = exit as usize;
                        }
                        value => self.stack[variable - 1] = value,
                    }
                }
                Op::Truncate(height) => {
                    while self.stack.len() > place(height) {
                        self.drop_last();
                    }
                }
            }
        }
    }

    /// Writes a value straight into the stack. Moving it there would stall the processor, which has just written its parts.
    #[inline(always)]
    fn push_plain(&mut self, make: impl Fn() -> Value) {
        if self.stack.len() == self.stack.capacity() {
            self.stack.reserve(1);
        }
        if self.stack.len() < self.stack.capacity() {
            self.stack.push(make());
        }
    }

    #[inline(always)]
    fn push_number(&mut self, number: f64) {
        self.push_plain(|| Value::Number(number));
    }

    #[inline(always)]
    fn drop_last(&mut self) {
        match self.stack.last() {
            Some(Value::String(_) | Value::Shared(_)) => drop(self.stack.pop()),
            _ => std::mem::forget(self.stack.pop()),
        }
    }

    /// Replaces the caller's frame with the new frame, for a tail call.
    fn replace_caller(&mut self) {
        let called = self.frames.pop();
        let caller = self.frames.pop();
        if let (Some(mut called), Some(caller)) = (called, caller) {
            self.stack.drain(caller.base - 1..called.base - 1);
            called.base = caller.base;
            (called.results, called.is_tail) = (caller.results, true);
            called.is_entry = caller.is_entry;
            self.frames.push(called);
        }
    }
}

/// Returns the cell of a captured local.
fn shared(value: &Value) -> &RefCell<Value> {
    match value {
        Value::Shared(value) => value,
        _ => unreachable!("the compiler has declared it as shared"),
    }
}

/// Like [`f64::floor`], which is a call on processors that the build cannot count on.
#[inline(always)]
fn floor(number: f64) -> f64 {
    if (1.0..1e15).contains(&number) { number as i64 as f64 } else { number.floor() }
}

/// Drops a value. Most are numbers, which need no call.
#[inline(always)]
fn discard(value: Value) {
    if !matches!(value, Value::String(_) | Value::Shared(_)) {
        std::mem::forget(value);
    }
}
