//! Checks the reports of all nodes, fetched through the local node. This needs no password.

use quorate_dashboard::Figures;
use serde::Deserialize;

use super::directory::ROOM_MIN;
use super::finding::Finding;
use crate::http;

/// A node in the response to GET /debug/cluster.
#[derive(Deserialize)]
pub(super) struct Report {
    pub(super) node: u32,
    pub(super) reachable: bool,
    #[serde(flatten)]
    figures: Option<Figures>,
}

/// Fetches the reports. Returns none if the node does not answer; the doctor reports that
/// elsewhere.
pub(super) fn gather(url: &str) -> Vec<Report> {
    #[derive(Deserialize)]
    struct Cluster {
        nodes: Vec<Report>,
    }
    let answer = http::request("GET", url, "/debug/cluster").ok();
    let cluster = answer.and_then(|answer| serde_json::from_str::<Cluster>(&answer.body).ok());
    cluster.map_or(vec![], |cluster| cluster.nodes)
}

/// The groups with a replica that reaches no majority.
pub(super) fn without_majority(reports: &[Report]) -> impl Iterator<Item = u32> {
    let replicas = reports.iter().flat_map(|report| &report.figures).flat_map(|it| &it.groups);
    replicas.filter(|replica| !replica.majority).map(|replica| replica.group)
}

/// Finds the full disks of nodes other than `own`.
pub(super) fn judge_disks(reports: &[Report], own: Option<u32>) -> impl Iterator<Item = Finding> {
    reports.iter().filter(move |report| Some(report.node) != own).filter_map(|report| {
        let free = report.figures.as_ref()?.disk_free_bytes.filter(|free| *free < ROOM_MIN)?;
        Some(Finding::wrong(
            "disk",
            format!("the disk of n{} is full: {} MiB free", report.node, free >> 20),
            "free disk space on its machine, or delete keys: DEL still works",
        ))
    })
}
