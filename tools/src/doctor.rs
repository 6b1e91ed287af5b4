//! Diagnoses a machine and its node, and suggests fixes. It changes nothing, and
//! works while the node is down.
//!
//! Each module first gathers facts, then evaluates them without I/O. This makes the evaluation
//! testable.

mod archive;
mod catch_up;
mod certificates;
mod cold;
pub mod cures;
mod directory;
mod exposure;
mod finding;
mod health;
mod links;
mod load;
mod machine;
mod others;
mod running;
mod settings;

use std::io;
use std::path::{Path, PathBuf};

use quorate_dashboard::Health;
use quorate_node::config::{NodeConfig, Peer};

pub use self::finding::{Section, show, to_json};
use self::running::NodeState;
use crate::remote::RequestError;
use crate::tcp::reached;
use crate::{encryption, http, members};

/// Where packages put the configuration.
pub const INSTALLED: &str = "/etc/quorate/node.toml";

/// No configuration is installed, and no local cluster runs.
#[derive(Debug, thiserror::Error)]
#[error(
    "there is nothing to examine: no {INSTALLED}, and no `quorate local` at port 7001. --config names the \
     configuration of a node. If a local cluster has a password, set QUORATE_PASSWORD"
)]
#[non_exhaustive]
pub struct NothingToExamine;

/// The nodes to examine.
struct Targets {
    /// The configurations of nodes on this machine.
    files: Vec<PathBuf>,
    /// The nodes of their cluster, if other nodes have reported them.
    nodes: Vec<Peer>,
}

/// Examines the node with the `named` configuration. Without one, it examines the installed node,
/// or else the cluster that answers at one of the `local` client addresses.
pub fn examine(named: Option<&Path>, local: &[String]) -> Result<Vec<Section>, NothingToExamine> {
    let Targets { files, mut nodes } = find(named, local)?;
    let (mut sections, mut process, mut own) = (vec![], None, None);
    let mut url = None;
    for file in &files {
        let whole = match NodeConfig::read(file) {
            Ok(whole) => whole,
            Err(error) => {
                let findings = vec![settings::unreadable(&error)];
                sections.push(Section::new(file.display(), None, findings));
                continue;
            }
        };
        let config = &whole;
        if let Some(tls) = &config.tls {
            // The certificate check reports an unusable file.
            let _ = encryption::trust(Some(tls.ca.clone()));
        }
        let node = running::gather(config);
        process = process.or(node.process);
        sections.push(examine_node(file, &whole, &node));
        url = url.or(node.is_up.then(|| format!("http://{}", reached(config.listen_debug))));
        if nodes.is_empty() {
            (own, nodes) = (Some(config.node), config.nodes.clone());
        }
    }
    // Such a node would find all others down.
    let sees_cluster = !sections.first().is_some_and(|own| own.advises(cures::COPY_CA));
    sections.push(Section::new("this machine", None, machine::examine(process)));
    if !nodes.is_empty() && sees_cluster {
        sections.push(examine_cluster(own, &nodes, url.as_deref()));
    }
    Ok(sections)
}

/// Examines the cluster of the node at a client address, from any machine.
///
/// # Errors
/// The node does not list its members.
pub fn examine_remote(address: &str) -> Result<Section, RequestError> {
    let nodes = others::peers(&members::groups(address)?);
    Ok(examine_cluster(None, &nodes, Some(&http::of_node(address))))
}

/// Says what to do if a removed node has kept the key of the CA, as the node at this client address knows.
pub fn exposed_authority(address: &str) -> Option<String> {
    exposure::examine_authority(address)
        .map(|it| format!("{}: {}", it.text, cures::REPLACE_SECRETS))
}

/// `url` has the debug endpoints of any node that runs.
fn examine_cluster(own: Option<u32>, nodes: &[Peer], url: Option<&str>) -> Section {
    // The doctor reports elsewhere if the node does not answer.
    let health: Health =
        url.and_then(|url| http::get(url, "/debug/v1/health").ok()).unwrap_or_default();
    let mut findings = others::examine(own, nodes, &health);
    findings.extend(health::judge_disks(&health));
    let behind = url.map(catch_up::examine).unwrap_or_default();
    findings.retain(|finding| behind.is_empty() || finding.text != others::NO_LAG);
    findings.extend(behind);
    findings.extend(url.into_iter().flat_map(links::examine));
    findings.extend(health::judge_zones(&health));
    findings.extend(url.and_then(archive::examine));
    Section::new("the cluster", None, findings)
}

/// Examines one node on this machine.
fn examine_node(file: &Path, whole: &NodeConfig, node: &NodeState) -> Section {
    let config = &whole;
    let mut findings = vec![running::judge(node)];
    findings.extend(settings::examine(file, config, node.is_up));
    findings.extend(directory::examine(file, config));
    findings.extend(machine::open_files(config, node.process));
    findings.extend(config.tls.iter().flat_map(|tls| certificates::examine(whole, tls)));
    let title = format!("node {} of {} ({})", config.node, config.cluster_id, file.display());
    Section::new(title, Some(config.node), findings)
}

/// Finds the configuration: the given file, else the package's, else the files of a `quorate local`
/// cluster.
fn find(named: Option<&Path>, local: &[String]) -> Result<Targets, NothingToExamine> {
    let installed = Path::new(INSTALLED);
    // A file that this user cannot access counts as installed.
    let is_installed =
        || !installed.metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    if let Some(file) = named.or_else(|| is_installed().then_some(installed)) {
        return Ok(Targets { files: vec![file.into()], nodes: vec![] });
    }
    let nodes = local.iter().find_map(|client| others::members(client));
    let nodes = nodes.ok_or(NothingToExamine)?;
    let processes = nodes.iter().filter_map(|node| others::ask(&node.resp).ok()?.process);
    Ok(Targets { files: processes.filter_map(running::configuration).collect(), nodes })
}
