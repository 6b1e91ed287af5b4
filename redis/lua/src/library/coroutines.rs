//! `coroutine`.

use std::rc::Rc;

use super::results::one;
use crate::{
    ThreadId, Value,
    machine::{Args, Function, Machine, Native, Stop, Thrown, Values},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("create", |machine, args| machine.thread_of(&args).and_then(one)),
    ("resume", resume),
    ("running", |machine, _| one(machine.running().map_or(Value::Nil, Value::Thread))),
    ("status", |machine, args| {
        let name = machine.state(thread(&args)?).name();
        machine.one_text(name)
    }),
    ("wrap", wrap),
    ("yield", |machine, args| {
        machine.check_yield()?;
        Err(Stop::Yielded(args.into_values()))
    }),
];

fn thread(args: &Args) -> Result<ThreadId, Stop> {
    match args.get(1) {
        Value::Thread(thread) => Ok(*thread),
        _ => Err(Stop::Argument(1, "coroutine expected".into())),
    }
}

fn resume(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let thread = thread(&args)?;
    let result = machine.resume(thread, args.into_values().split_off(1))?;
    Ok(match result {
        Ok(mut values) => {
            values.insert(0, Value::Boolean(true));
            values
        }
        Err(error) => vec![Value::Boolean(false), error],
    })
}

impl Machine<'_> {
    fn thread_of(&mut self, args: &Args) -> Result<Value, Stop> {
        match args.get(1) {
            Value::Function(id) if matches!(self.heap.function(*id), Function::Lua(_)) => {
                Ok(self.new_thread(args.get(1).clone()))
            }
            _ => Err(Stop::Argument(1, "Lua function expected".into())),
        }
    }
}

fn wrap(machine: &mut Machine<'_>, args: Args) -> Result<Values, Stop> {
    let thread = machine.thread_of(&args)?;
    let run = |machine: &mut Machine<'_>, args: Args| {
        let Some(Value::Thread(thread)) = machine.heap.kept(args.function).first().cloned() else {
            return Ok(vec![]);
        };
        let by_script = args.by_script;
        machine.resume(thread, args.into_values())?.or_else(|value| {
            let value = match Machine::as_text(&value) {
                Some(text) => {
                    let position = machine.position(1, by_script);
                    machine.join(&[position.into(), text])?
                }
                None => value,
            };
            Err(Stop::Thrown(Thrown { value, line: machine.line() }))
        })
    };
    one(Value::Function(machine.heap.add_function(Function::Native(run, Rc::new([thread])))))
}
