//! A sharded store behind a real clerk, for differential tests.

#[path = "../../../../kvserver/tests/suite/groups.rs"]
#[expect(dead_code, reason = "the kvserver's own tests use the rest")]
mod groups;

use std::{sync::Arc, time::Duration};

use quorate_clerk::{
    Config, Inbound, Outbound, Outcome,
    core::{ClerkCore, Contacts},
};
use quorate_gateway::NodeInfo;
use quorate_kvserver::{Message, Op, Served};
use quorate_protocol::{Core, Name, NodeId, Out, Role};
use quorate_rsm::{At, Outcome as Answer};
use quorate_shardmaster::{Configuration, Notice};

use self::groups::{Groups, configuration};

const OWNERS: [u32; 8] = [1, 2, 3, 1, 2, 3, 2, 3];

/// Three groups and a clerk.
pub(crate) struct Sharded {
    groups: Groups,
    clerk: ClerkCore<(), ()>,
}

impl Sharded {
    /// Values above `small_bytes_max` stay with their groups until a command needs them.
    pub(crate) fn new(small_bytes_max: u64, node: &mut NodeInfo) -> Sharded {
        let mut groups = Groups::new(&OWNERS);
        groups
            .groups
            .iter_mut()
            .for_each(|group| group.machine.set_small_bytes_max(small_bytes_max));
        let config = Config {
            retry: Duration::from_secs(1),
            deadline: None,
            under_way_max: 1000,
            sessions: true,
        };
        let clerk = ClerkCore::new(config, NodeId(1), Contacts::Masters(vec![NodeId(1)]), [1, 2]);
        let configuration: Arc<Configuration> = configuration(1, &OWNERS);
        node.topology.on_groups(configuration.groups.clone());
        node.on_configured(configuration.clone());
        let mut sharded = Sharded { groups, clerk };
        sharded.tell(Inbound::Notice(Notice::Told(configuration)));
        sharded
    }

    /// Executes an operation at this log time.
    pub(crate) fn run(&mut self, at: At, op: Op) -> Outcome {
        self.groups.groups.iter_mut().for_each(|group| group.at = at);
        let mut sends = self
            .tell(Inbound::Submit { ops: vec![(0, quorate_clerk::Order::NONE, op)], reply: () });
        loop {
            match sends.pop().expect("the clerk goes on until it has an outcome") {
                Outbound::Outcomes((), mut outcomes) => return outcomes.remove(0).1,
                Outbound::Server(group, _, Message::Serve { requests, .. }) => {
                    let client_id = requests[0].1.client_id;
                    let answers = requests.into_iter().map(|(token, request)| {
                        let id = (client_id, request.serial, request.after);
                        (token, Answer::Done(self.groups.run(group.0, id, request.command.into())))
                    });
                    let served = Served { client_id, answers: answers.collect() };
                    sends.extend(self.tell(Inbound::Served(served)));
                }
                _ => {}
            }
        }
    }

    fn tell(&mut self, message: Inbound<(), ()>) -> Vec<Outbound<(), ()>> {
        let mut out = Out::default();
        self.clerk.on_message(Name::of_node(NodeId(1), Role::Outside), message, &mut out);
        self.clerk.on_drained(&mut out);
        out.sends
    }
}
