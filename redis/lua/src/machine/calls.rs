//! Function calls and returns.

use std::{cell::RefCell, rc::Rc};

use super::{
    Args, Closure, Event, FRAMES_MAX, Frame, Function, Machine, NATIVES_MAX, STACK_MAX, Stop,
    Values, raised,
};
use crate::{Str, Value, code::ALL, compiler::CALLED};

/// See [`Machine::meter`].
const CALL_STEPS: u64 = 30;

impl Machine<'_> {
    /// Calls a function from Rust and returns its results.
    pub fn call(&mut self, function: &Value, args: Vec<Value>) -> Result<Values, Stop> {
        let result = self.call_by(function, args, false);
        result.map_err(|stop| stop.elsewhere(|words| self.words(words)))
    }

    /// Like `call`. With `by_script`, the caller adds the source position to errors.
    pub(super) fn call_by(
        &mut self,
        function: &Value,
        args: Vec<Value>,
        by_script: bool,
    ) -> Result<Values, Stop> {
        if self.natives + 1 >= NATIVES_MAX {
            return Err(raised("C stack overflow"));
        }
        let (frames, height, count) = (self.frames.len(), self.stack.len(), args.len());
        self.stack.push(function.clone());
        self.stack.extend(args);
        let result = self.nested(|machine| {
            machine.enter(count, ALL, by_script)?;
            if let Some(frame) = machine.frames.get_mut(frames) {
                frame.is_entry = true;
            }
            machine.run_until(frames)
        });
        match result {
            Ok(()) => Ok(self.stack.split_off(height)),
            Err(stop) => {
                self.frames.truncate(frames);
                self.stack.truncate(height);
                Err(stop)
            }
        }
    }

    /// Converts an error message to a Lua string.
    fn words(&self, words: String) -> Value {
        Value::String(Str::new(words.into(), &self.heap.memory))
    }

    /// Runs until at most `frames` call frames remain.
    pub(super) fn run_until(&mut self, frames: usize) -> Result<(), Stop> {
        while self.frames.len() > frames {
            let last = self.frames.len() - 1;
            let Frame { closure, at, base, .. } = &self.frames[last];
            let (closure, mut at, base) = (Rc::clone(closure), *at, *base);
            if let Err(stop) = self.execute(&closure, base, &mut at) {
                self.frames[last].at = at;
                return Err(stop.at(&closure.body.prototype, at, |words| self.words(words)));
            }
        }
        Ok(())
    }

    /// Starts a call to the function below the top `count` arguments. A native or host function
    /// completes immediately.
    pub(super) fn enter(&mut self, count: usize, results: u8, by_script: bool) -> Result<(), Stop> {
        let place = self.stack.len() - count - 1;
        let Value::Function(id) = self.stack[place] else {
            let handler = self.heap.handler(&self.stack[place], Event::Call);
            if !matches!(handler, Value::Function(_)) {
                return Err(Stop::Operand("call", CALLED, self.stack[place].kind()));
            }
            self.stack.insert(place, handler);
            return self.enter(count + 1, results, by_script);
        };
        let function = match self.heap.function(id) {
            Function::Lua(closure) => {
                let closure = Rc::clone(closure);
                return self.begin(closure, place + 1, count, results);
            }
            function => function.clone(),
        };
        self.charge(CALL_STEPS)?;
        let args = Args { values: self.stack.split_off(place + 1), function: id, by_script };
        self.stack.pop();
        let values = match function {
            Function::Native(run, _) => run(self, args)?,
            Function::Host(name) => {
                let host = self.host.take().ok_or_else(|| raised("the function is busy"))?;
                let values = host.call(self, name, args);
                self.host = Some(host);
                values?
            }
            Function::Lua(_) => unreachable!("it has begun"),
        };
        self.give(values, results);
        Ok(())
    }

    /// Pushes a call's results, padded or truncated to `results`.
    pub(super) fn give(&mut self, values: Values, results: u8) {
        let place = self.stack.len();
        self.open = values.len();
        self.stack.extend(values);
        if results != ALL {
            self.stack.resize(place + usize::from(results), Value::Nil);
        }
    }

    fn begin(
        &mut self,
        closure: Rc<Closure>,
        base: usize,
        count: usize,
        results: u8,
    ) -> Result<(), Stop> {
        if self.frames.len() >= FRAMES_MAX || self.stack.len() > STACK_MAX {
            return Err(raised("stack overflow"));
        }
        let function = &closure.body.prototype;
        let parameters = usize::from(function.parameters);
        let varargs = match function.is_variadic && count > parameters {
            true => self.stack.split_off(base + parameters),
            false => vec![],
        };
        self.stack.resize(base + parameters, Value::Nil);
        match function.arg {
            Some(true) => {
                let table = self.list(varargs.iter().cloned())?;
                let name = self.text(&b"n"[..])?;
                self.set(table, name, Value::Number(varargs.len() as f64))?;
                self.stack.push(Value::Table(table));
            }
            Some(false) => self.stack.push(Value::Nil),
            None => {}
        }
        for place in &function.shared {
            self.share(base + usize::from(*place));
        }
        let (at, is_tail, is_entry) = (0, false, false);
        self.frames.push(Frame { closure, at, base, results, varargs, is_tail, is_entry });
        Ok(())
    }

    /// Moves a local into a shared cell, so that closures can capture it.
    pub(super) fn share(&mut self, place: usize) {
        let value = std::mem::take(&mut self.stack[place]);
        self.stack[place] = Value::Shared(Rc::new(RefCell::new(value)));
    }

    /// Returns from the current function with the top `count` values.
    pub(super) fn leave(&mut self, count: usize) {
        let Some(frame) = self.frames.pop() else { return };
        let (first, place) = (self.stack.len() - count, frame.base - 1);
        self.stack.drain(place..first);
        self.open = count;
        if frame.results != ALL {
            self.stack.resize(place + usize::from(frame.results), Value::Nil);
        }
    }

    /// Returns the source position `level` calls up the stack, or an empty string if that is not a
    /// Lua function.
    pub(crate) fn position(&self, level: i64, by_script: bool) -> String {
        let mut left = if by_script { level } else { level - 1 };
        for frame in self.frames.iter().rev() {
            if left <= 0 {
                break;
            }
            if left == 1 {
                let function = &frame.closure.body.prototype;
                let line = function.lines.get(frame.at.saturating_sub(1)).copied().unwrap_or(0);
                return format!("{}:{line}: ", function.script);
            }
            left -= 1 + i64::from(frame.is_tail) + i64::from(frame.is_entry);
        }
        String::new()
    }

    /// Returns the current source line.
    pub(crate) fn line(&self) -> Option<u32> {
        let frame = self.frames.last()?;
        frame.closure.body.prototype.lines.get(frame.at.saturating_sub(1)).copied()
    }
}
