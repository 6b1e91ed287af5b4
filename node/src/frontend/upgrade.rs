//! Logs what is left of a rolling upgrade.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::{FeatureLevel, Name, NodeId, Protocol};
use tokio::time::sleep;

use crate::{
    host::links::Links,
    members::tracker::Members,
    replicas::{set::Replicas, status},
};

const LOOK: Duration = Duration::from_secs(1);

/// Logs each change of the work that is left, until the feature level is the newest. `is_pinned` means that this
/// node's configuration holds it back.
pub(crate) async fn report(
    replicas: Replicas,
    links: Links,
    members: Members,
    is_pinned: bool,
    me: Name,
) {
    // A node that is down counts with its last version.
    let mut protocols: BTreeMap<NodeId, Protocol> = BTreeMap::new();
    let mut said = None;
    loop {
        sleep(LOOK).await;
        let groups = status::collect(&replicas, me).await.unwrap_or_default();
        if !groups.is_empty()
            && groups.iter().all(|it| it.status.feature_level == FeatureLevel::NEWEST)
        {
            said.inspect(|_| tracing::info!("the upgrade is complete"));
            return;
        }
        let mut others = members.peer_directory().machines();
        others.retain(|node| *node != me.node);
        let linked = |node: &NodeId| Some((*node, links.get()?.counters().of(*node).protocol()?));
        protocols.extend(others.iter().filter_map(linked));
        let now = what_is_left(&others, &protocols, is_pinned);
        if let Some(text) = now.filter(|now| said.as_ref() != Some(now)) {
            tracing::info!("{text}");
            said = Some(text);
        }
    }
}

fn what_is_left(
    others: &[NodeId],
    protocols: &BTreeMap<NodeId, Protocol>,
    is_pinned: bool,
) -> Option<String> {
    let is_older = |node: &&NodeId| protocols.get(node).is_some_and(|it| *it < Protocol::NEWEST);
    let older = Vec::from_iter(others.iter().filter(is_older).map(NodeId::to_string)).join(", ");
    if !older.is_empty() {
        return Some(format!(
            "left to upgrade: {older}. `quorate may-stop` says when the next node may stop"
        ));
    }
    (is_pinned && others.iter().all(|node| protocols.contains_key(node))).then(|| {
        "all nodes run this version. To finish the upgrade, remove `feature_level_max` from each".into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_nodes_are_named_first_and_a_pinned_level_then() {
        let left = |protocols: &[Protocol], is_pinned| {
            let others = [NodeId(2), NodeId(3)];
            what_is_left(&others, &others.into_iter().zip(protocols.to_vec()).collect(), is_pinned)
        };
        let (old, new) = (Protocol::OLDEST, Protocol::NEWEST);
        assert!(left(&[new, old], true).unwrap().starts_with("left to upgrade: n3."));
        assert!(left(&[new, new], true).unwrap().contains("feature_level_max"));
        assert_eq!([left(&[new], true), left(&[new, new], false)], [None, None]);
    }
}
