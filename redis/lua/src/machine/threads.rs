//! Coroutines. Each has its own stack, which is swapped in while it runs.

use super::{Frame, Machine, NATIVES_MAX, Stop, Values, raised};
use crate::{
    ThreadId, Value,
    code::{ALL, Op},
};

/// A coroutine's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Suspended,
    Running,
    /// The coroutine waits for another one that it has resumed.
    Normal,
    Dead,
}

impl State {
    pub(crate) fn name(self) -> &'static str {
        match self {
            State::Suspended => "suspended",
            State::Running => "running",
            State::Normal => "normal",
            State::Dead => "dead",
        }
    }
}

#[derive(Debug)]
pub(super) struct Thread {
    state: State,
    /// The entry function, until the first resume.
    pub(super) function: Option<Value>,
    pub(super) stack: Vec<Value>,
    pub(super) frames: Vec<Frame>,
}

impl Thread {
    pub(super) fn dead() -> Thread {
        Thread { state: State::Dead, function: None, stack: vec![], frames: vec![] }
    }
}

/// Memory charged per coroutine.
pub(super) const THREAD_BYTES: usize = 1024;

impl Machine<'_> {
    pub(crate) fn new_thread(&mut self, function: Value) -> Value {
        self.heap.memory.take(THREAD_BYTES);
        let (state, function) = (State::Suspended, Some(function));
        Value::Thread(ThreadId(
            self.threads.add(Thread { state, function, ..Thread::dead() }, self.heap.calls) as u32,
        ))
    }

    pub(crate) fn running(&self) -> Option<ThreadId> {
        self.running
    }

    pub(crate) fn state(&self, thread: ThreadId) -> State {
        self.threads.objects[thread.0 as usize].state
    }

    /// Runs a coroutine until it yields or ends. The inner `Err` is the value that it threw.
    pub(crate) fn resume(
        &mut self,
        id: ThreadId,
        args: Vec<Value>,
    ) -> Result<Result<Values, Value>, Stop> {
        let state = self.state(id);
        if state != State::Suspended {
            let text = format!("cannot resume {} coroutine", state.name());
            return Ok(Err(self.text(text)?));
        }
        if self.natives + 1 >= NATIVES_MAX {
            return Err(raised("C stack overflow"));
        }
        let function = self.threads.objects[id.0 as usize].function.take();
        self.exchange(id, State::Running);
        let former = self.running.replace(id);
        if let Some(former) = former {
            self.threads.objects[former.0 as usize].state = State::Normal;
        }
        let outside = std::mem::replace(&mut self.natives_outside, self.natives + 1);
        let result = self.nested(|machine| match function {
            Some(function) => {
                let count = args.len();
                machine.stack.push(function);
                machine.stack.extend(args);
                machine.enter(count, ALL, false).and_then(|()| machine.run_until(0))
            }
            None => {
                let wanted = machine.frames.last().map_or(ALL, |frame| {
                    match frame.closure.body.prototype.code[frame.at - 1] {
                        Op::Call { results, .. } => results,
                        _ => ALL,
                    }
                });
                machine.give(args, wanted);
                machine.run_until(0)
            }
        });
        self.natives_outside = outside;
        self.running = former;
        if let Some(former) = former {
            self.threads.objects[former.0 as usize].state = State::Running;
        }
        let result = result.map_err(|stop| {
            let memory = self.heap.memory.clone();
            stop.elsewhere(|words| Value::String(crate::Str::new(words.into(), &memory)))
        });
        let (state, result) = match result {
            Ok(()) => (State::Dead, Ok(Ok(std::mem::take(&mut self.stack)))),
            Err(Stop::Yielded(values)) => (State::Suspended, Ok(Ok(values))),
            Err(Stop::Thrown(thrown)) => (State::Dead, Ok(Err(thrown.value))),
            Err(stop) => (State::Dead, Err(stop)),
        };
        self.exchange(id, state);
        if state == State::Dead {
            let thread = &mut self.threads.objects[id.0 as usize];
            (thread.stack, thread.frames) = (vec![], vec![]);
        }
        result
    }

    /// Swaps the machine's stack with a coroutine's.
    fn exchange(&mut self, id: ThreadId, state: State) {
        let thread = &mut self.threads.objects[id.0 as usize];
        thread.state = state;
        std::mem::swap(&mut thread.stack, &mut self.stack);
        std::mem::swap(&mut thread.frames, &mut self.frames);
    }

    /// Fails unless a running coroutine may yield here.
    pub(crate) fn check_yield(&self) -> Result<(), Stop> {
        match self.running.is_some() && self.natives == self.natives_outside {
            true => Ok(()),
            false => Err(Stop::Plain("attempt to yield across metamethod/C-call boundary".into())),
        }
    }
}
