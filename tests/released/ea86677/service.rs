//! A complete example: a counter's state machine, replicated on three nodes with disk storage.

use quorate_node::service::{
    Config, Error, Service,
    machine::{Context, Decoder, ReplicatedMachine, Section, Writer, decode_whole},
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Add(i64),
    Get,
}

#[derive(Default)]
struct Counter(i64);

impl ReplicatedMachine for Counter {
    type Command = Command;
    type Reply = i64;
    type Outbox = ();
    type Changes = ();
    type Policy = ();

    fn is_read(command: &Command) -> bool {
        matches!(command, Command::Get)
    }

    fn apply(&mut self, command: Command, _: Context<'_, Self>) -> i64 {
        if let Command::Add(number) = command {
            self.0 += number;
        }
        self.0
    }

    fn query(&self, _: &Command) -> i64 {
        self.0
    }

    fn snapshot(&self, _: Section) -> Writer {
        Writer::of(self.0.to_le_bytes().to_vec())
    }

    fn restore() -> Box<dyn Decoder<Self>> {
        decode_whole(|bytes| Ok(Counter(i64::from_le_bytes(bytes.try_into()?))))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let host = std::env::args().nth(1).unwrap_or("127.0.0.1".into());
    let nodes = [1, 2, 3].map(|node| (node, format!("{host}:{}", 7400 + node)));
    let mut counters = vec![];
    for (node, _) in &nodes {
        let mut config = Config::new("counter", *node, &nodes, format!("counter-data/n{node}"));
        config.bootstrap = true;
        counters.push(Service::start(config, Counter::default).await?);
    }
    println!("node 1 adds 2: {}", counters[0].submit(Command::Add(2)).await?);
    println!("node 3 reads: {}", counters[2].read(Command::Get).await?);
    println!("Run this again, and the counter goes on: the nodes keep it in counter-data.");
    println!("docs/own-service.md tells how to give each node a machine of its own.");
    Ok(())
}
