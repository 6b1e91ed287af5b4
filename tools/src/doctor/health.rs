//! Turns the store's judgement of its disks and zones into findings.

use quorate_dashboard::{Ability, Health};

use super::{cures, finding::Finding};

const DISK: &str = "disk";
const ZONES: &str = "zones";

pub(super) fn judge_disks(health: &Health) -> Vec<Finding> {
    let refusing =
        health.groups.iter().filter(|group| group.has_keys && group.can == Ability::Read);
    let refusing = Vec::from_iter(refusing.map(|group| {
        let text = format!(
            "g{} refuses writes, since {}",
            group.group,
            group.why.as_deref().unwrap_or_default()
        );
        Finding::wrong(DISK, text, cures::FREE_SPACE)
    }));
    if !refusing.is_empty() {
        return refusing;
    }
    let full = health.nodes.iter().filter(|node| node.disk_full == Some(true));
    full.map(|it| {
        Finding::wrong(DISK, format!("the disk of {} is full", it.node), cures::ENLARGE_DISK)
    })
    .collect()
}

/// A store without zones has no findings.
pub(super) fn judge_zones(Health { nodes, zones, .. }: &Health) -> Vec<Finding> {
    if zones.is_empty() {
        return vec![];
    }
    let mut findings = vec![];
    for node in nodes {
        let is_alike = |zone: &&String| {
            node.zone
                .as_ref()
                .is_some_and(|own| own < *zone && own.to_lowercase() == zone.to_lowercase())
        };
        let text = match (&node.zone, zones.keys().find(is_alike)) {
            (None, _) if node.answers => format!("{} has no zone", node.node),
            (Some(own), Some(other)) => {
                format!("{} is in zone {own}, which does not count as {other}", node.node)
            }
            _ => continue,
        };
        findings.push(Finding::look(ZONES, text, cures::SET_ZONE));
    }
    let is_well = nodes.iter().all(|node| node.disk_full == Some(false));
    for (name, verdict) in zones.iter().filter(|(_, verdict)| !verdict.may_stop) {
        let size = nodes.iter().filter(|node| node.zone.as_ref() == Some(name)).count();
        let text = match verdict.group {
            Some(0) if is_well => format!(
                "zone {name} has at least half of the nodes, so nothing could move without it"
            ),
            _ => format!("without zone {name}, {}", verdict.why.as_deref().unwrap_or_default()),
        };
        let lacks_nodes = is_well && (zones.len() < 3 || 2 * size >= nodes.len());
        findings.push(Finding::look(
            ZONES,
            text,
            if lacks_nodes { cures::ADD_ZONES } else { cures::MEND_OTHERS },
        ));
    }
    if findings.is_empty() {
        let names = Vec::from_iter(zones.keys().map(String::as_str)).join(", ");
        findings.push(Finding::well(
            ZONES,
            format!("each group keeps its majority without any one of {names}"),
        ));
    }
    findings
}
