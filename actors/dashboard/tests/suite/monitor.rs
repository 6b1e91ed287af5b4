//! Tests n1's monitor on virtual time, with mock peers.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate_dashboard::{
    Figures, GroupFigures, Message, Monitor, MonitorConfig, NodeLink, NodeView,
};
use quorate_protocol::{Name, NodeId, Protocol, Role};
use quorate_runtime::{
    Envelope, Limits, Mailbox, Node, Peers, PendingActor, Sender, Transport, WireMessage,
};

/// Records the messages that the monitor sends to other nodes.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<Vec<(NodeId, Message)>>>);

impl Transport for Wire {
    fn send(&self, envelope: Envelope) {
        let message = quorate_protocol::decode(&envelope.body).unwrap();
        self.0.lock().unwrap().push((envelope.to.node, message));
    }
}

struct Scene {
    monitor: Mailbox<Message>,
    wire: Wire,
    others: Rc<RefCell<Vec<NodeLink>>>,
    /// How often n1 was measured.
    measured: Rc<Cell<u32>>,
    views: Arc<Mutex<Vec<Vec<NodeView>>>>,
}

fn figures(applied: u64) -> Figures {
    let group = GroupFigures { group: 1, applied, ..GroupFigures::default() };
    Figures { groups: vec![group], ..Figures::default() }
}

fn scene(test: impl AsyncFnOnce(Scene)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let me = Name::of_node(NodeId(1), Role::Monitor);
        let node = Node::new(me.node, 0, 1, Limits::default(), |fatal| panic!("{fatal}"), None);
        let pending = PendingActor::<Monitor>::new(&node, me);
        let monitor = pending.mailbox();
        let (wire, measured) = (Wire::default(), Rc::new(Cell::new(0)));
        let others = vec![(NodeId(2), Some(Protocol::NEWEST)), (NodeId(3), Some(Protocol::NEWEST))];
        let others = Rc::new(RefCell::new(others));
        let (known, count) = (others.clone(), measured.clone());
        let config = MonitorConfig {
            peers: Peers::new(monitor.clone(), Arc::new(wire.clone())),
            others: Rc::new(move || known.borrow().clone()),
            measure: Rc::new(move |reply: Sender<Figures>| {
                count.set(count.get() + 1);
                tokio::task::spawn_local(async move {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    reply.send(me, figures(10));
                });
            }),
        };
        pending.spawn(move |_| Monitor::new(config.clone()));
        test(Scene { monitor, wire, others, measured, views: Arc::default() }).await;
    });
}

impl Scene {
    fn look(&self) {
        let views = self.views.clone();
        let reply = Sender::from_fn(move |_, found| views.lock().unwrap().push(found));
        self.monitor.send(self.monitor.name(), Message::Look(reply));
    }

    /// Delivers a message from another node's monitor.
    fn hear(&self, from: u32, message: Message) {
        self.monitor.send(Name::of_node(NodeId(from), Role::Monitor), message);
    }

    async fn after(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    /// The number of requests sent to `node`.
    fn asked(&self, node: u32) -> usize {
        let wire = self.wire.0.lock().unwrap();
        wire.iter().filter(|(to, message)| to.0 == node && matches!(message, Message::Ask)).count()
    }

    /// Each node's reachability and lag in the last reply.
    fn last(&self) -> Vec<(u32, bool, Option<u64>)> {
        let views = self.views.lock().unwrap();
        let last = views.last().expect("each look is answered");
        last.iter().map(|view| (view.node.0, view.reachable, view.behind)).collect()
    }
}

#[test]
fn monitor_replies_as_soon_as_all_nodes_have_answered() {
    scene(async |scene| {
        scene.look();
        scene.after(50).await;
        assert_eq!((scene.asked(2), scene.asked(3)), (1, 1));
        scene.hear(2, Message::Told(figures(7)));
        scene.after(1).await;
        assert!(scene.views.lock().unwrap().is_empty(), "n3 may still answer");
        scene.hear(3, Message::Told(figures(12)));
        scene.after(1).await;
        assert_eq!(scene.last(), [(1, true, Some(2)), (2, true, Some(5)), (3, true, Some(0))]);
        scene.after(10_000).await;
        assert_eq!(scene.views.lock().unwrap().len(), 1, "it is answered once");
    });
}

#[test]
fn monitor_polls_peers_only_on_request() {
    scene(async |scene| {
        scene.after(3_600_000).await;
        scene.look();
        scene.after(3_600_000).await;
        assert_eq!(scene.wire.0.lock().unwrap().len(), 2, "one question to each other node");
        assert_eq!(scene.measured.get(), 1);
    });
}

#[test]
fn unresponsive_peer_delays_no_reply_and_is_polled_less_often() {
    scene(async |scene| {
        for _ in 0..20 {
            scene.look();
            scene.after(50).await;
            scene.hear(2, Message::Told(figures(10)));
            scene.after(950).await;
            assert_eq!(scene.last(), [(1, true, Some(0)), (2, true, Some(0)), (3, false, None)]);
        }
        assert_eq!(scene.asked(2), 20);
        assert!((5..=10).contains(&scene.asked(3)), "{}", scene.asked(3));
    });
}

#[test]
fn monitor_lists_unreachable_peers_without_polling_them() {
    scene(async |scene| {
        *scene.others.borrow_mut() = vec![(NodeId(2), None), (NodeId(3), None)];
        scene.look();
        scene.after(50).await;
        assert_eq!(scene.last(), [(1, true, Some(0)), (2, false, None), (3, false, None)]);
        assert_eq!(scene.wire.0.lock().unwrap().len(), 0);
    });
}

#[test]
fn concurrent_polls_share_one_measurement_and_get_one_reply_per_peer() {
    scene(async |scene| {
        for _ in 0..100 {
            scene.hear(2, Message::Ask);
            scene.hear(3, Message::Ask);
        }
        scene.after(50).await;
        assert_eq!(scene.measured.get(), 1);
        let told = scene.wire.0.lock().unwrap();
        let told: Vec<_> = told.iter().map(|(to, message)| (to.0, message.to_string())).collect();
        assert_eq!(told, [(2, "Told".to_string()), (3, "Told".to_string())]);
        assert!(Message::Ask.protocol() <= Protocol::NEWEST);
    });
}
