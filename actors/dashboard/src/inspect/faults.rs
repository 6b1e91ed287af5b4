//! Faults that an operator injects into any node (DASHBOARD-3).

use std::time::Duration;

use quorate_protocol::{Name, NodeId, Role};
use quorate_runtime::CrashMode;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::error::QueryError;
use crate::{sources::Kill, state::SharedState};

/// The longest time that a fault may last.
pub(super) const LASTS_MAX: Duration = Duration::from_secs(60);
/// The delay before a fault takes effect, so that its confirmation is sent first.
const DELAY: Duration = Duration::from_millis(100);

/// A fault of one node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Fault {
    Crash(Name),
    Stall(Name, Duration),
    Freeze(Duration),
    Kill(Kill),
    /// The link to this other node is cut.
    Cut(NodeId),
    Heal(NodeId),
}

/// Injects a fault. Returns a description of its effect, or the reason for refusing it.
pub(super) fn inject(state: &SharedState, fault: Fault) -> Result<String, QueryError> {
    let (sources, me) = (&state.sources, state.sources.node.id());
    if !sources.faults_allowed {
        return Err(QueryError::FaultsForbidden);
    }
    let text = match fault {
        Fault::Crash(actor) | Fault::Stall(actor, _) if sources.node.mailbox(actor).is_none() => {
            return Err(QueryError::NoActor(actor));
        }
        Fault::Kill(_) if sources.kill.is_none() => {
            return Err(QueryError::Embedded);
        }
        Fault::Crash(actor) => format!("{actor} crashes, and restarts from its durable state"),
        Fault::Stall(actor, time) => format!("{actor} hangs for {time:?}"),
        Fault::Freeze(time) => format!("{me} freezes for {time:?}"),
        Fault::Kill(Kill { down, wipes: false }) => {
            format!("{me} is killed, and restarts after {down:?}")
        }
        Fault::Kill(Kill { down, wipes: true }) => {
            format!("{me} loses its disk, and restarts after {down:?}")
        }
        Fault::Cut(other) => format!("The link between {me} and {other} is cut"),
        Fault::Heal(other) => format!("The link between {me} and {other} is healed"),
    };
    tracing::warn!("a fault was injected from the debug endpoints: {text}");
    let note = quorate_runtime::Event {
        actor: Some(Name::of_node(me, Role::Outside)),
        kind: "Fault",
        ..Default::default()
    };
    sources.node.tracer().note(note, &text);
    match fault {
        Fault::Cut(other) => state.change_faults(|faults| faults.cut(me, other)),
        Fault::Heal(other) => state.change_faults(|faults| {
            faults.heal(me, other);
            faults.heal(other, me);
        }),
        _ => _ = actix_web::rt::spawn(strike(state.clone(), fault)),
    }
    Ok(text)
}

async fn strike(state: SharedState, fault: Fault) {
    sleep(DELAY).await;
    let node = &state.sources.node;
    // The actor's replica may have left the node in the meantime.
    match (fault, &state.sources.kill) {
        (Fault::Crash(actor), _) => _ = node.crash(actor, CrashMode::Now),
        (Fault::Stall(actor, time), _) => _ = node.stall(actor, time.min(LASTS_MAX)),
        (Fault::Freeze(time), _) => {
            node.gate().close();
            sleep(time.min(LASTS_MAX)).await;
            node.gate().open();
        }
        (Fault::Kill(order), Some(kill)) => _ = kill.send(order),
        (Fault::Kill(_) | Fault::Cut(_) | Fault::Heal(_), _) => {}
    }
}
