//! The shape of the store that a test gets: `QUORATE_STORE=grown` or `QUORATE_STORE=growing`.
//!
//! Extra nodes join the test's own nodes, the founders, as a user would add them. The founders
//! never leave, so their addresses stay valid and the test can ignore the extra nodes.

use std::{
    env,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use quorate_placement::Progress;

use super::{
    Cluster, connect, http_get,
    joiner::{Joiner, REMOVED, status},
    now, pause,
};
use crate::growth::await_level;

/// The variable that selects the shape.
pub const SWITCH: &str = "QUORATE_STORE";
/// The number of nodes in a grown store.
const NODES: usize = 5;
/// The number of nodes that leave a growing store in each round. The store then has one group
/// again.
const LEAVERS: usize = 2;
/// The timeout for adding or removing nodes. A test's faults may delay the change.
const CHANGE: Duration = Duration::from_secs(180);
/// The exit codes of `--join` that mean "retry".
const JOIN_AGAIN: [i32; 2] = [3, 4];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// The nodes that the test has configured, and no others.
    Fixed,
    /// The store has grown to five nodes and five groups before the test begins.
    Grown,
    /// The store grows to five nodes and shrinks to three, again and again, while the test runs.
    Growing,
}

impl Shape {
    /// Returns the shape that `QUORATE_STORE` selects.
    pub fn selected() -> Shape {
        match env::var(SWITCH).as_deref() {
            Err(_) | Ok("") => Shape::Fixed,
            Ok("grown") => Shape::Grown,
            Ok("growing") => Shape::Growing,
            Ok(other) => panic!("{SWITCH} is {other:?}: set it to grown or growing"),
        }
    }
}

/// State shared between a test and its operator thread.
#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    is_sharded: AtomicBool,
    changes: AtomicU32,
}

/// A thread that adds and removes nodes. Dropping it kills them.
pub struct Growth {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Growth {
    /// Returns when the store has grown, or when a growing store has begun to move its shards.
    pub fn start(cluster: &Cluster, shape: Shape) -> Growth {
        let founders = 0..cluster.configs.len();
        assert!(founders.len() + LEAVERS <= NODES, "a cluster of so many nodes must be `fixed`");
        await_level(cluster.debug(0));
        let shared = Arc::new(Shared::default());
        let mut operator = Operator {
            dir: cluster.dir.path().into(),
            founders: founders.map(|i| (cluster.resp(i), cluster.debug(i))).collect(),
            joiners: vec![],
            shared: shared.clone(),
        };
        let thread = Some(thread::spawn(move || _ = operator.run(shape)));
        let growth = Growth { shared, thread };
        growth.wait(|| match shape {
            Shape::Growing => growth.shared.is_sharded.load(SeqCst),
            _ => growth.changes() > 0,
        });
        growth
    }

    /// How often the store has finished growing or shrinking.
    pub fn changes(&self) -> u32 {
        assert!(!self.thread.as_ref().is_some_and(JoinHandle::is_finished), "the operator failed");
        self.shared.changes.load(SeqCst)
    }

    fn wait(&self, is_done: impl Fn() -> bool) {
        while !is_done() {
            // The operator thread enforces the timeout. This call panics if that thread has failed.
            self.changes();
            pause(20);
        }
    }
}

impl Drop for Growth {
    fn drop(&mut self) {
        self.shared.stop.store(true, SeqCst);
        let has_failed = self.thread.take().is_some_and(|thread| thread.join().is_err());
        println!("the store has grown or shrunk {} times", self.shared.changes.load(SeqCst));
        assert!(!has_failed || thread::panicking(), "the operator failed");
    }
}

struct Operator {
    dir: PathBuf,
    /// Each founder's client address and debug address.
    founders: Vec<(SocketAddr, SocketAddr)>,
    joiners: Vec<Joiner>,
    shared: Arc<Shared>,
}

impl Operator {
    /// Runs until the test ends.
    fn run(&mut self, shape: Shape) -> Option<()> {
        for round in 1.. {
            while self.founders.len() + self.joiners.len() < NODES {
                let name = format!("joiner-{round}-{}", self.joiners.len());
                self.joiners.push(Joiner::in_dir(&self.dir, &name));
                // The first joiners come one by one, until the group has three replicas. The rest
                // join together.
                if self.founders.len() + self.joiners.len() <= NODES - LEAVERS {
                    self.poll("a new node votes", |operator| {
                        let own = status(operator.joiners.last()?.debug)?;
                        (own["groups"][0]["members"]["voter"] == true).then_some(())
                    })?;
                }
            }
            self.settle(NODES, NODES)?;
            if shape == Shape::Grown {
                // Keep polling, so that the joiners keep running until the test ends.
                loop {
                    self.poll("the next look", |_| Some(()))?;
                }
            }
            for _ in 0..LEAVERS {
                self.remove_last()?;
            }
            self.settle(NODES - LEAVERS, 1)?;
        }
        None
    }

    /// Waits until all shards have reached this many groups on this many nodes.
    fn settle(&mut self, nodes: usize, groups: usize) -> Option<()> {
        self.poll(&format!("{nodes} nodes settle"), |operator| {
            let now = operator.progress()?;
            if now.shards == 1 {
                let mut connection = connect(operator.founders[0].0).ok()?;
                redis::cmd("SHARDS").arg("DIVIDE").exec(&mut connection).ok()?;
                return None;
            }
            operator.shared.is_sharded.store(true, SeqCst);
            let serving = now.groups.iter().filter(|group| group.shards > 0).count();
            (now.settled && now.nodes.len() == nodes && serving == groups).then_some(())
        })?;
        self.shared.changes.fetch_add(1, SeqCst);
        Some(())
    }

    /// Removes the newest node, and waits until it has exited.
    fn remove_last(&mut self) -> Option<()> {
        let mut leaver = self.joiners.pop().expect("nodes have joined");
        let number =
            self.poll("a node tells its number", |_| status(leaver.debug)?["node"].as_u64())?;
        // Retry, because the test may have stopped a majority or filled the memory that a removal
        // needs.
        self.poll("a removal is accepted", |operator| {
            let is_leaving = |now: Progress| {
                now.nodes.iter().all(|node| u64::from(node.node) != number || node.leaving)
            };
            let remove = || {
                let mut connection = connect(leaver.resp).ok()?;
                redis::cmd("MEMBERS").arg("REMOVE").arg(number).exec(&mut connection).ok()
            };
            if is_leaving(operator.progress()?) { Some(()) } else { remove() }
        })?;
        let exit =
            self.poll("a removed node exits", |_| leaver.child.as_mut()?.try_wait().unwrap())?;
        assert_eq!(exit.code(), Some(REMOVED), "{}", leaver.log());
        Some(())
    }

    /// Reads the placement from the debug endpoints. A Redis command would distort a test's
    /// statistics.
    fn progress(&self) -> Option<Progress> {
        let of = |debug| serde_json::from_str(&http_get(debug, "/debug/placement")?).ok();
        self.founders.iter().rev().find_map(|(_, debug)| of(*debug))
    }

    /// Keeps the joiners running, and polls `done`. Returns `None` when the test ends.
    fn poll<T>(&mut self, what: &str, mut done: impl FnMut(&Self) -> Option<T>) -> Option<T> {
        let begun = now();
        for turn in 0.. {
            if self.shared.stop.load(SeqCst) {
                break;
            }
            // The test may have killed any founder.
            let (via, _) = self.founders[turn % self.founders.len()];
            for joiner in &mut self.joiners {
                match joiner.child.as_mut().map(|child| child.try_wait().unwrap()) {
                    Some(None) => {}
                    Some(Some(exit)) if !exit.code().is_some_and(|it| JOIN_AGAIN.contains(&it)) => {
                        panic!("a node that has joined ends with {exit}:\n{}", joiner.log())
                    }
                    _ => joiner.start(via),
                }
            }
            pause(100);
            if let Some(result) = done(self) {
                return Some(result);
            }
            assert!(
                begun.elapsed() < CHANGE,
                "not within {CHANGE:?}: {what}: {:#?}",
                self.progress()
            );
        }
        None
    }
}
