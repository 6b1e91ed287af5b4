//! Gathers what the judgement of health needs.

use quorate_protocol::NodeId;

use super::{
    local::Query,
    queries::{ask, nodes},
    views::{LinkState, Located, Replicas},
};
use crate::{
    health::{Report, Reports},
    readiness::Placement,
    state::SharedState,
};

/// With less free space, a disk counts as full.
const RESERVE_BYTES: u64 = 32 << 20;

pub(crate) async fn gather(state: &SharedState) -> Reports {
    // This comes first, because it makes each node measure its disk.
    let (views, placement) = tokio::join!(state.looker.ask(), state.placement.ask());
    let (views, placement) = (views.unwrap_or_default(), Placement::of(placement.ok()));
    let all = |query: Query| nodes(state).into_iter().map(move |node| (node, query.clone()));
    let (mut replicas, located) = tokio::join!(
        ask::<Replicas>(state, all(Query::Replicas { group: None })),
        ask::<Located>(state, all(Query::Node))
    );
    let zones = placement.zones.iter().map(|(node, zone)| (NodeId(*node), zone.clone()));
    let mut reports = Reports {
        zones: zones.collect(),
        planned: placement.with_keys().map(|it| it.group).collect(),
        ..Reports::default()
    };
    for (node, located) in located {
        let located = located.ok();
        reports.zones.extend(located.as_ref().and_then(|it| Some((node, it.zone.clone()?))));
        let figures =
            views.iter().find(|view| view.node == node).and_then(|it| it.figures.as_ref());
        let free = figures.and_then(|it| it.disk_free_bytes);
        let answers = located
            .map(|it| it.state)
            .filter(|it| !it.frozen)
            .zip(replicas.remove(&node).and_then(Result::ok));
        let report = answers.map(|(state, own)| Report {
            replicas: own.replicas.into_iter().map(|one| one.status).collect(),
            unlinked: state
                .links
                .iter()
                .filter(|it| it.state != LinkState::Up)
                .map(|it| it.to)
                .collect(),
            lacks_reserve: free.is_some_and(|free| free < RESERVE_BYTES),
        });
        reports.nodes.insert(node, report);
    }
    reports
}
