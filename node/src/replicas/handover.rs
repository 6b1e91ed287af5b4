//! Gives away the leaders of a node that stops, so that no client waits for an election.

use std::time::Duration;

use quorate_protocol::{GroupId, Name, NodeId, log::Request};
use tokio::time::{sleep, timeout};

use crate::{
    members::reachable::Reachable,
    replicas::{set::Replicas, status},
};

/// The time that a successor gets, before the next voter is asked.
const ATTEMPT: Duration = Duration::from_millis(200);
const ATTEMPTS_MAX: usize = 3;
const LOOK: Duration = Duration::from_millis(2);

/// Returns when other nodes lead all groups, or when none has taken over in time.
pub(crate) async fn hand_over(replicas: &Replicas, reachable: &Reachable, me: Name) {
    if timeout(ATTEMPT, led(replicas, reachable, me)).await.is_ok_and(|groups| groups.is_empty()) {
        return;
    }
    for attempt in 0..ATTEMPTS_MAX {
        let handed = async {
            for (group, others) in led(replicas, reachable, me).await {
                // The groups go to different nodes.
                let successor = others[(group.0 as usize + attempt) % others.len()];
                replicas.engine(group).inspect(|it| it.send(me, Request::PreferLeader(successor)));
            }
            while !led(replicas, reachable, me).await.is_empty() {
                sleep(LOOK).await;
            }
        };
        if timeout(ATTEMPT, handed).await.is_ok() {
            return tracing::info!("other nodes lead all groups now");
        }
    }
}

/// The groups that this node leads and that can do without it, each with its other reachable voters.
async fn led(replicas: &Replicas, reachable: &Reachable, me: Name) -> Vec<(GroupId, Vec<NodeId>)> {
    let groups = status::collect(replicas, me).await.unwrap_or_default();
    let (members, up) = (replicas.members(), reachable.get());
    let own = groups.iter().filter(|one| one.status.leader == Some(me.node.0));
    let with_others = |group: GroupId| {
        let voters = &members.get(&group)?.1.voters;
        let is_other = |voter: &NodeId| voter.machine() != me.node && up.contains(&voter.machine());
        let others = Vec::from_iter(voters.iter().copied().filter(is_other));
        (2 * others.len() > voters.len()).then_some((group, others))
    };
    own.filter_map(|one| with_others(GroupId(one.group))).collect()
}
