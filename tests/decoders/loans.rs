//! Samples of loan messages, open loans and families, from real operations on two groups.

use std::{collections::VecDeque, sync::Arc};

use quorate_kvserver::{Command, Envelope, Machine, Message, Op, Peer};
use quorate_protocol::{
    FeatureLevel, GroupId, NodeId, decode, encode,
    families::{Choice, Families, Pattern, Rule, Wishes},
    log::Index,
};
use quorate_rsm::{At, Caller, ReplicatedMachine, Scopes, machine::Policy};
use quorate_shardmaster::Configuration;

/// The messages that two groups exchange for one command.
pub(super) struct Exchange {
    pub(super) messages: Vec<Message>,
    /// The state of both groups before the last lent keys are returned.
    pub(super) midway: [Machine; 2],
}

pub(super) fn exchange() -> Exchange {
    let ids = [GroupId(1), GroupId(2)];
    let groups = ids.map(|group| (group, vec![NodeId(1)])).into();
    let configuration =
        Arc::new(Configuration { splits: 0, number: 1, owners: ids.to_vec(), groups });
    let mut machines = ids.map(Machine::of_group);
    machines.iter_mut().for_each(|machine| machine.on_feature_level(FeatureLevel::NEWEST));

    // The keys `b` and `c` are in the first shard, and `a` and `d` in the second.
    let command = |line: &str| Command::from(Op::command(line.split(' ').map(str::to_owned)));
    let (jobs, mut wishes) = ([Pattern::prefix(b"job:")], Wishes::default());
    assert!(wishes.choose(Choice::Add, &jobs, 9));
    let families = Families::default().next(Rule::new(jobs[0].clone(), 0, |slot| slot < 9)).into();
    let steps = [
        (0, Command::Configure(configuration.clone())),
        (1, Command::Configure(configuration)),
        (0, Command::Wish(wishes.into())),
        (
            0,
            Command::Storage {
                node: NodeId(1),
                is_on_disk: true,
                gone: vec![NodeId(9)],
                is_unanimous: true,
                loan_bytes_max: Some(17 << 20),
            },
        ),
        (0, Command::Regroup { number: 1, families }),
        (0, command("sadd b one two")),
        (1, command("sadd a two three")),
        (0, command("acl setuser reader on +get")),
        (0, command("sunionstore d a b c")),
    ];
    let (mut messages, mut midway, mut scopes) =
        (vec![], None, [(); 2].map(|()| Scopes::default()));
    for (step, serial) in steps.into_iter().zip(1..) {
        let mut in_flight = VecDeque::from([step]);
        while let Some((place, mut command)) = in_flight.pop_front() {
            if command.to_string().starts_with("return ") {
                midway = Some(machines.clone());
            }
            Machine::enter_log(&mut command, FeatureLevel::NEWEST);
            let (machine, at) = (&mut machines[place], At { index: Index(serial), time_ms: 9 });
            let caller = Caller { scope: machine.scope(&command), client_id: 1, serial, after: 0 };
            machine.execute(at, caller, command, &mut scopes[place]);
            let Some(outbox) = machine.take_envelopes() else { continue };
            for Envelope { to, message, .. } in outbox {
                let from = Peer { group: ids[place], nodes: vec![NodeId(1)] };
                let sent = Message::Loans { from: from.clone(), messages: vec![message.clone()] };
                // A decoded operation remembers its encoding.
                messages.push(decode(&encode(&sent)).unwrap());
                in_flight.push_back((to.group.0 as usize - 1, Command::Loan { from, message }));
            }
        }
    }
    assert_eq!(machines[1].store().families().epoch(), 1);
    Exchange { messages, midway: midway.expect("the keys were lent and returned") }
}
