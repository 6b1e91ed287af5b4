//! Tests of actor supervision (RUNTIME-1 to RUNTIME-4 in the crate documentation).

use std::{
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_runtime::{
    Actor, Cause, Context, CrashMode, Event, Limits, Message, Node, PendingActor,
};

enum Command {
    Add(u64),
    Panic,
    Wake(u64),
    Flush,
}

impl Message for Command {
    const KINDS: &'static [&'static str] = &["Add", "Panic", "Wake", "Flush"];

    fn kind(&self) -> usize {
        match self {
            Command::Add(_) => 0,
            Command::Panic => 1,
            Command::Wake(_) => 2,
            Command::Flush => 3,
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::KINDS[self.kind()])
    }
}

type EventLog = Arc<Mutex<Vec<String>>>;

struct Counter {
    seen: EventLog,
    sum: u64,
}

impl Actor for Counter {
    type Message = Command;
    type Timer = u64;

    fn receive(&mut self, _: Name, message: Command, ctx: &mut Context<Self>) {
        match message {
            Command::Add(n) => {
                self.sum += n;
                self.seen.lock().unwrap().push(format!("sum {}", self.sum));
            }
            Command::Panic => panic!("poison"),
            Command::Wake(ms) => ctx.set_timer(ms, Duration::from_millis(ms)),
            Command::Flush => ctx.request_flush(),
        }
    }

    fn on_timer(&mut self, timer: u64, _: &mut Context<Self>) {
        self.seen.lock().unwrap().push(format!("woken {timer}"));
    }

    fn flush(&mut self, _: &mut Context<Self>) {
        self.seen.lock().unwrap().push("flush".into());
    }
}

fn name() -> Name {
    Name::new(NodeId(1), GroupId(1), Role::Rsm)
}

fn with_runtime(
    test: impl AsyncFnOnce(Node, quorate_runtime::Mailbox<Command>, EventLog, EventLog),
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let (seen, died) = (EventLog::default(), EventLog::default());
        let told = died.clone();
        let fatal = move |fatal: quorate_runtime::Fatal| told.lock().unwrap().push(fatal.reason);
        let node = Node::new(NodeId(1), 0, 7, Limits::default(), fatal, None);
        let pending = PendingActor::<Counter>::new(&node, name());
        let mailbox = pending.mailbox();
        let shown = seen.clone();
        pending.spawn(move |_| Counter { seen: shown.clone(), sum: 0 });
        test(node, mailbox, seen, died).await;
    });
}

async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

#[test]
fn panic_loses_actor_state_and_one_message_but_keeps_the_mailbox() {
    with_runtime(async |node, mailbox, seen, _| {
        mailbox.send(name(), Command::Add(5));
        mailbox.send(name(), Command::Panic);
        mailbox.send(name(), Command::Add(1));
        settle().await;
        assert_eq!(*seen.lock().unwrap(), ["sum 5", "sum 1"]);
        let view = node.mailbox(name()).unwrap().mailbox();
        assert_eq!((view.actor.depth, view.actor.handled, view.actor.restarts), (0, 3, 1));
        assert_eq!(view.actor.last_panic.unwrap().message, "poison");
        assert_eq!(view.kinds[0].handled, 2);
        assert_eq!(view.recent.len(), 2);
    });
}

#[test]
fn injected_crashes_hit_the_requested_point_and_skip_the_restart_limit() {
    with_runtime(async |node, mailbox, seen, died| {
        mailbox.send(name(), Command::Add(5));
        node.crash(name(), CrashMode::Now).unwrap();
        mailbox.send(name(), Command::Add(1));
        node.crash(name(), CrashMode::BeforeNext).unwrap();
        mailbox.send(name(), Command::Add(100));
        mailbox.send(name(), Command::Add(2));
        settle().await;
        assert_eq!(*seen.lock().unwrap(), ["sum 5", "sum 1", "sum 2"]);
        for _ in 0..500 {
            node.crash(name(), CrashMode::Now).unwrap();
        }
        mailbox.send(name(), Command::Add(9));
        settle().await;
        assert_eq!(seen.lock().unwrap().last().unwrap(), "sum 9");
        assert!(died.lock().unwrap().is_empty());
        assert!(node.crash(name().on(NodeId(2)), CrashMode::Now).is_err());
    });
}

#[test]
fn repeated_poison_messages_stop_the_node() {
    with_runtime(async |_, mailbox, seen, died| {
        for _ in 0..20 {
            mailbox.send(name(), Command::Panic);
        }
        mailbox.send(name(), Command::Add(1));
        settle().await;
        let died = died.lock().unwrap();
        assert_eq!(died.len(), 1);
        assert!(died[0].contains("panicked 11 times") && died[0].contains("poison"), "{died:?}");
        assert!(seen.lock().unwrap().is_empty(), "an actor beyond its limit must be silent");
    });
}

#[test]
fn timers_fire_in_order_can_be_reset_and_do_not_survive_a_crash() {
    with_runtime(async |node, mailbox, seen, _| {
        for ms in [30, 10, 20] {
            mailbox.send(name(), Command::Wake(ms));
        }
        tokio::time::sleep(Duration::from_millis(15)).await;
        mailbox.send(name(), Command::Wake(20));
        tokio::time::sleep(Duration::from_millis(16)).await;
        assert_eq!(*seen.lock().unwrap(), ["woken 10", "woken 30"]);
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert_eq!(seen.lock().unwrap()[2], "woken 20");
        mailbox.send(name(), Command::Wake(20));
        node.crash(name(), CrashMode::Now).unwrap();
        mailbox.send(name(), Command::Wake(40));
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(seen.lock().unwrap()[3..], ["woken 40"]);
    });
}

#[test]
fn flush_runs_after_the_messages_already_queued() {
    with_runtime(async |_, mailbox, seen, _| {
        mailbox.send(name(), Command::Flush);
        mailbox.send(name(), Command::Add(1));
        mailbox.send(name(), Command::Add(1));
        settle().await;
        assert_eq!(*seen.lock().unwrap(), ["sum 1", "sum 2", "flush"]);
    });
}

#[test]
fn enabled_trace_records_each_step_with_its_cause() {
    with_runtime(async |node, mailbox, _, _| {
        mailbox.send(name(), Command::Add(1));
        settle().await;
        assert!(node.tracer().take().0.is_empty());
        node.tracer().switch(true);
        for command in [Command::Flush, Command::Panic, Command::Add(1)] {
            mailbox.send(name(), command);
            settle().await;
        }
        let steps: Vec<_> = node
            .tracer()
            .events()
            .iter()
            .map(|event| (event.id, event.kind, event.cause))
            .collect();
        let expected = [
            (1, "Flush", Cause::Unknown),
            (2, "Flush", Cause::Step(1)),
            (3, "Panic", Cause::Unknown),
            (4, "Restart", Cause::Step(3)),
            (5, "Add", Cause::Unknown),
        ];
        assert_eq!(steps, expected);
    });
}

#[test]
fn trace_keeps_full_text_for_the_largest_requested_number_of_steps() {
    with_runtime(async |node, mailbox, _, _| {
        node.tracer().switch(true);
        node.tracer().describe_next(2);
        node.tracer().describe_next(1);
        (0..3).for_each(|_| mailbox.send(name(), Command::Add(1)));
        settle().await;
        let steps = node.tracer().events();
        let described: Vec<_> = steps.iter().map(|step| !step.text.is_empty()).collect();
        assert_eq!(described, [true, true, false]);
        assert_eq!(steps[2].view(0).text, "Add", "a reader gets the kind instead");
    });
}

#[test]
fn unread_trace_is_bounded() {
    with_runtime(async |node, mailbox, _, _| {
        node.tracer().switch(true);
        node.tracer().note(Event::default(), &"€".repeat(1000));
        (1..70_000).for_each(|_| mailbox.send(name(), Command::Add(1)));
        settle().await;
        let (events, dropped) = node.tracer().take();
        assert_eq!((events.len(), dropped), (65_536, 70_000 - 65_536));
        assert_eq!(events[0].text, "€".repeat(53) + "…");
    });
}

#[test]
fn recreated_actor_draws_different_random_numbers() {
    with_runtime(async |node, _, seen, _| {
        let drawn = EventLog::default();
        for _ in 0..2 {
            let (drawn, seen) = (drawn.clone(), seen.clone());
            let actor = PendingActor::<Counter>::new(&node, name()).spawn(move |ctx| {
                drawn.lock().unwrap().push(ctx.rng().number().to_string());
                Counter { seen: seen.clone(), sum: 0 }
            });
            settle().await;
            actor.abort();
            node.unregister(name().group);
        }
        let drawn = drawn.lock().unwrap();
        assert_ne!(drawn[0], drawn[1]);
    });
}

/// Asks for one flush after the other, and counts them.
struct Drudge(Arc<AtomicU32>);

const FLUSHES: u32 = 1000;

impl Actor for Drudge {
    type Message = Command;
    type Timer = u64;

    fn receive(&mut self, _: Name, _: Command, ctx: &mut Context<Self>) {
        ctx.request_flush();
    }

    fn on_timer(&mut self, _: u64, _: &mut Context<Self>) {}

    fn flush(&mut self, ctx: &mut Context<Self>) {
        let begun = ctx.uptime();
        while ctx.node().uptime() < begun + Duration::from_millis(1) {}
        if self.0.fetch_add(1, Relaxed) < FLUSHES {
            ctx.request_flush();
        }
    }
}

#[test]
fn actor_that_keeps_flushing_shares_its_thread() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let node = Node::new(NodeId(1), 0, 7, Limits::default(), |_| {}, None);
        let (pending, flushes) = (PendingActor::new(&node, name()), Arc::<AtomicU32>::default());
        pending.mailbox().send(name(), Command::Flush);
        let counted = flushes.clone();
        pending.spawn(move |_| Drudge(counted.clone()));
        while flushes.load(Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        assert!(flushes.load(Relaxed) < 10, "{flushes:?}");
    });
}
