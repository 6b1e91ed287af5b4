//! Tests which timeouts a busy link delays, and for how long.

use std::{cell::Cell, rc::Rc, time::Duration};

use quorate_protocol::{Core, Name, Never, NodeId, Out, Role};
use quorate_runtime::{Effects, Limits, Node, PendingActor, PlainActor, PlainCore};
use tokio::{task::LocalSet, time::sleep};

use crate::gate::Word;

const AWAITED: NodeId = NodeId(2);
const TIMEOUT: Duration = Duration::from_millis(250);

/// Waits for one node, and notes when it gives up.
struct Waiter(Rc<Cell<Duration>>);

impl Core for Waiter {
    type Inbound = Word;
    type Outbound = ();
    type Timer = ();
    type Record = Never;

    fn on_message(&mut self, _: Name, _: Word, _: &mut Out<Self>) {}

    fn on_timer(&mut self, (): (), out: &mut Out<Self>) {
        self.0.set(out.now);
    }

    fn waits_for(&self, (): &(), node: NodeId) -> bool {
        node == AWAITED
    }

    fn invariants(&self) {}
}

impl PlainCore for Waiter {
    fn start(&mut self, out: &mut Out<Self>) {
        out.set_timer((), TIMEOUT, TIMEOUT);
    }
}

struct Silence;

impl Effects<Waiter> for Silence {
    fn perform(&mut self, _: Name, (): ()) {}
}

/// Returns the second in which the timeout expires, if the link to `busy` is busy for `seconds`.
fn second_of_timeout(busy: NodeId, seconds: u32) -> u64 {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime");
    LocalSet::new().block_on(&runtime, async {
        let node = Node::new(NodeId(1), 0, 1, Limits::default(), |_| {}, None);
        let name = Name::of_node(NodeId(1), Role::Outside);
        let expired = Rc::new(Cell::new(Duration::MAX));
        let shared = expired.clone();
        let _end = PendingActor::new(&node, name)
            .spawn(move |_| PlainActor::new(Waiter(shared.clone()), Silence));
        for _ in 0..2 * seconds {
            node.busy_links().note(busy);
            sleep(Duration::from_millis(500)).await;
        }
        sleep(Duration::from_secs(60)).await;
        expired.get().as_secs()
    })
}

#[test]
fn timeout_waits_until_the_link_to_its_node_is_free() {
    assert_eq!(second_of_timeout(AWAITED, 5), 5);
}

#[test]
fn timeout_ignores_the_links_to_other_nodes() {
    assert_eq!(second_of_timeout(NodeId(3), 5), 0);
}

#[test]
fn link_that_stays_busy_delays_a_timeout_by_30_seconds_at_most() {
    assert_eq!(second_of_timeout(AWAITED, 100), 30);
}
