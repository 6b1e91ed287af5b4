//! Redirects with MOVED, as Redis Cluster does, if that is configured. This node answers all other
//! requests itself, wherever their data is. That includes
//! requests on several hash slots.

use bytes::Bytes;
use quorate_kvserver::HashSlot;

use super::spec::Spec;
use crate::resp::Value;
use crate::{NodeInfo, Redirect, Session};

/// Returns the redirect error for a request, if any. As in Redis, this precedes argument
/// validation. A client is never redirected to this node or to a guessed leader: two guessing nodes
/// could create a redirect loop.
pub(super) fn elsewhere(
    spec: &Spec,
    args: &[Bytes],
    session: &Session,
    node: &NodeInfo,
) -> Option<Value> {
    // Restoring a backup sends all keys to one node.
    if node.redirect == Redirect::Never || spec.name == "vrestore" {
        return None;
    }
    let mut slots = spec.keys_of(args).map(|key| HashSlot::of(key).number());
    let slot = slots.next()?;
    if slots.any(|other| other != slot) {
        return None;
    }
    let row = node.topology.map().row(slot);
    let by_replica = session.reads_replicas && spec.has_flag("readonly");
    if row.first == 0 || !row.leads || by_replica && row.replicas.contains(&0) {
        return None;
    }
    // The new leader may not know yet that it leads, and would send the client back.
    if node.topology.has_just_led(slot, node.now_us) {
        return None;
    }
    let leader = node.topology.member(row.first);
    let host = session.host_of(leader);
    Some(Value::error(format!("MOVED {slot} {host}:{}", leader.port)))
}
