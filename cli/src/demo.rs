//! `quorate demo`: injects faults into a real cluster, and narrates what happens.

mod cluster;
mod witnesses;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_client::Client;
use quorate_dashboard::ReplicaView;
use quorate_history::{Verdict, check};
use quorate_node::config::Engine;
use serde_json::json;
use tokio::runtime::Runtime;

use self::cluster::{Cluster, Node};
use self::witnesses::Witnesses;
use crate::clock;
use crate::exit::{Done, Failure, print};
use crate::inspect::{self, time};
use crate::output::{say, thousands};

/// The time that a person gets to read each chapter.
const READING: Duration = Duration::from_secs(4);
/// How long a killed node stays down.
const DOWN_MS: u64 = 2000;

/// `quorate demo`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The protocol that replicates the log: paxos or raft [default: paxos]
    #[arg(long)]
    engine: Option<Engine>,
    /// Print each sentence as one line of JSON, without pauses
    #[arg(long)]
    pub(crate) json: bool,
}

type Outcome<T = ()> = Result<T, Failure>;

/// Runs `quorate demo`.
pub(crate) fn run(args: &Args) -> Done {
    play(args).map_err(Failure::refused)
}

fn play(args: &Args) -> Outcome {
    let engine = args.engine.unwrap_or_default();
    let cluster = Cluster::start(engine)?;
    let mut demo =
        Demo { cluster, runtime: witnesses::runtime()?, json: args.json, chapter: "Three nodes" };
    demo.say(&format!("Three nodes run {engine}, each as a process with a directory of its own."));
    demo.say(&format!("Open {}/#writes to watch them.", demo.cluster.nodes[0].debug));
    demo.say("Three clients read and write all the time, and note what they see.");
    let witnesses = Witnesses::start((0..3).map(|first| demo.cluster.addresses(first)));
    demo.write()?;
    let leader = demo.kill_the_leader()?;
    demo.lose_a_disk(&leader)?;
    demo.take_a_lock()?;
    demo.begin("Was every answer right?");
    let history = witnesses.finish()?;
    let count = thousands(history.ops.len() as u64);
    match check(&history) {
        Verdict::Linearizable => demo.say(&format!(
            "The {count} reads and writes of the three clients are linearizable: one order explains all their answers."
        )),
        verdict => return Err(Failure::refused(format!("the history of {count} operations has not passed: {verdict}"))),
    }
    demo.say("The cluster stops now. `quorate local` starts one that stays.");
    Ok(())
}

struct Demo {
    cluster: Cluster,
    runtime: Runtime,
    json: bool,
    chapter: &'static str,
}

/// The node that leads, and its term or ballot.
fn leader(replicas: &[(u32, ReplicaView)]) -> Option<(u32, String)> {
    let logs = replicas.iter().filter_map(|(node, replica)| Some((*node, replica.log.as_ref()?)));
    let leaders = logs.filter(|(_, log)| log.role == "leader");
    leaders.max_by_key(|(_, log)| log.committed).map(|(node, log)| (node, log.epoch.clone()))
}

/// The member name of a node that votes and has caught up.
fn caught_up(replicas: &[(u32, ReplicaView)], node: u32) -> Option<String> {
    let (_, replica) =
        replicas.iter().find(|(number, replica)| *number == node && replica.lag < 10)?;
    replica.status.members.as_ref().filter(|members| members.voter)?.me.clone()
}

impl Demo {
    fn begin(&mut self, chapter: &'static str) {
        self.chapter = chapter;
        if !self.json {
            clock::pause(if io::stdout().is_terminal() { READING } else { Duration::ZERO });
            let _ = say(&format!("\n{chapter}"));
        }
    }

    fn say(&self, text: &str) {
        let line = json!({ "chapter": self.chapter, "text": text });
        let _ = print(self.json, &line, &format!("  {text}"));
    }

    fn node(&self, number: u32) -> Node {
        self.cluster.nodes[(number as usize - 1) % self.cluster.nodes.len()].clone()
    }

    fn call<T>(&self, call: impl Future<Output = quorate_client::Result<T>>) -> Outcome<T> {
        self.runtime.block_on(call).map_err(Failure::refused)
    }

    fn connect(&self, node: &Node) -> Outcome<Client> {
        self.call(Client::connect(&node.resp))
    }

    /// Sets the colour. Returns how long that took.
    fn set(&self, client: &Client, colour: &str) -> Outcome<String> {
        let begun = clock::now();
        self.call(client.set("colour", colour))?;
        Ok(time(begun.elapsed().as_micros() as u64))
    }

    fn expect(&self, node: &Node, colour: &str) -> Outcome {
        let found = self.call(self.connect(node)?.get("colour"))?.unwrap_or_default();
        if found != colour.as_bytes() {
            return Err(Failure::refused(format!(
                "node {} has answered `{}`, not `{colour}`",
                node.node,
                found.escape_ascii()
            )));
        }
        self.say(&format!("GET colour at node {} answers {colour}.", node.node));
        Ok(())
    }

    fn write(&mut self) -> Outcome {
        self.begin("A write");
        let took = self.set(&self.connect(&self.node(1))?, "green")?;
        self.say(&format!(
            "SET colour green at node 1 takes {took}. The OK means that two disks have it."
        ));
        self.expect(&self.node(3), "green")
    }

    /// Returns the next leader.
    fn kill_the_leader(&mut self) -> Outcome<Node> {
        self.begin("The leader dies");
        let (former, epoch) = self.cluster.wait(&self.node(1), "a node leads", leader)?;
        let other = self.node(former + 1);
        let client = self.connect(&other)?;
        self.say(&format!("Node {former} leads in {epoch}. It is killed."));
        inspect::inject(&other.debug, &format!("kill?node={former}&ms={DOWN_MS}"))?;
        let successor = |replicas: &[_]| leader(replicas).filter(|(_, next)| *next != epoch);
        let (next, epoch) = self.cluster.wait(&other, "another node leads", successor)?;
        self.say(&format!("The other two are a majority. They elect node {next}, in {epoch}."));
        let took = self.set(&client, "blue")?;
        self.say(&format!("SET colour blue at node {} takes {took}.", other.node));
        self.cluster.wait(&other, "the node is back", |replicas| caught_up(replicas, former))?;
        self.say(&format!("Node {former} restarts from its disk, and fetches what it has missed."));
        self.expect(&self.node(former), "blue")?;
        Ok(self.node(next))
    }

    fn lose_a_disk(&mut self, leader: &Node) -> Outcome {
        self.begin("A disk is lost");
        let lost = self.node(leader.node + 1);
        let former = self
            .cluster
            .wait(leader, "the node votes", |replicas| caught_up(replicas, lost.node))?;
        self.say(&format!("Node {} is killed, and comes back with an empty disk.", lost.node));
        inspect::inject(&leader.debug, &format!("wipe?node={}&ms={DOWN_MS}", lost.node))?;
        self.say("It has forgotten its votes, so it must not vote under its old name.");
        let renamed =
            |replicas: &[_]| caught_up(replicas, lost.node).filter(|name| *name != former);
        let name = self.cluster.wait(leader, "the node has healed", renamed)?;
        self.say(&format!("It copies the data from the others, and they admit it as {name}."));
        self.expect(&lost, "blue")
    }

    fn take_a_lock(&mut self) -> Outcome {
        self.begin("A lock");
        let (one, other, lease) =
            (self.connect(&self.node(1))?, self.connect(&self.node(2))?, Duration::from_secs(30));
        let lock = self.call(one.lock("printer", lease))?;
        self.say(&format!(
            "A client of node 1 locks the printer, and gets token {}.",
            lock.token()
        ));
        if self.call(other.try_lock("printer", lease))?.is_some() {
            return Err(Failure::refused("two clients hold the lock"));
        }
        self.say("A client of node 2 tries too, and is refused.");
        self.call(lock.release())?;
        let lock = self.call(other.lock("printer", lease))?;
        self.say(&format!("The first releases it. The second gets token {}, so the printer can refuse the older one.", lock.token()));
        self.call(lock.release()).map(|_| ())
    }
}
