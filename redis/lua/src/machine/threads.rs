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
    function: Option<Value>,
    stack: Vec<Value>,
    frames: Vec<Frame>,
}

/// Memory charged per coroutine.
const THREAD_BYTES: usize = 1024;

impl Machine<'_> {
    pub(crate) fn new_thread(&mut self, function: Value) -> Value {
        self.heap.memory.take(THREAD_BYTES);
        let (state, function) = (State::Suspended, Some(function));
        self.threads.push(Thread { state, function, stack: vec![], frames: vec![] });
        Value::Thread(ThreadId(self.threads.len() as u32 - 1))
    }

    pub(crate) fn running(&self) -> Option<ThreadId> {
        self.running
    }

    pub(crate) fn state(&self, thread: ThreadId) -> State {
        self.threads[thread.0 as usize].state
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
        let function = self.threads[id.0 as usize].function.take();
        self.exchange(id, State::Running);
        let former = self.running.replace(id);
        if let Some(former) = former {
            self.threads[former.0 as usize].state = State::Normal;
        }
        self.natives += 1;
        let outside = std::mem::replace(&mut self.natives_outside, self.natives);
        let result = match function {
            Some(function) => {
                let count = args.len();
                self.stack.push(function);
                self.stack.extend(args);
                self.enter(count, ALL, false).and_then(|()| self.run_until(0))
            }
            None => {
                let wanted = self.frames.last().map_or(ALL, |frame| {
                    match frame.closure.body.prototype.code[frame.at - 1] {
                        Op::Call { results, .. } => results,
                        _ => ALL,
                    }
                });
                self.give(args, wanted);
                self.run_until(0)
            }
        };
        self.natives -= 1;
        self.natives_outside = outside;
        self.running = former;
        if let Some(former) = former {
            self.threads[former.0 as usize].state = State::Running;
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
            let thread = &mut self.threads[id.0 as usize];
            (thread.stack, thread.frames) = (vec![], vec![]);
        }
        result
    }

    /// Swaps the machine's stack with a coroutine's.
    fn exchange(&mut self, id: ThreadId, state: State) {
        let thread = &mut self.threads[id.0 as usize];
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
