//! The state that all handlers share.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use actix_web::{HttpRequest, http::StatusCode, web};
use quorate_cluster::Faults;
use quorate_protocol::{Name, Role};
use quorate_runtime::lock;
use serde_json::json;

use crate::{
    access::own_page,
    answer::{Refusal, forbidden, unavailable},
    asker::{Asker, NoAnswer},
    backup::Backups,
    client_port::ClientPort,
    inspect::inspector::Inspector,
    messages::NodeView,
    sources::{LOOK_TIMEOUT, STATUS_TIMEOUT, Sources},
    status::NodeStatus,
};

/// State shared by the handlers.
pub(crate) struct AppState {
    pub(crate) sources: Sources,
    pub(crate) client_port: Option<ClientPort>,
    pub(crate) asker: Asker<NodeStatus>,
    pub(crate) inspector: Inspector,
    pub(crate) looker: Asker<Vec<NodeView>>,
    pub(crate) placement: Asker<serde_json::Value>,
    pub(crate) backups: Backups,
    /// A copy of the faults set last, because the cluster actor cannot be queried.
    faults: Mutex<Faults>,
}

pub(crate) type SharedState = web::Data<AppState>;

impl AppState {
    pub(crate) fn new(sources: Sources, client_port: Option<ClientPort>) -> Self {
        let me = Name::of_node(sources.node.id(), Role::Outside);
        let asker = Asker::new(me, sources.ask_status.clone(), STATUS_TIMEOUT);
        let looker = Asker::new(me, sources.look.clone(), LOOK_TIMEOUT);
        let faults = Mutex::new(sources.faults.clone());
        let placement = Asker::new(me, sources.placement.clone(), STATUS_TIMEOUT);
        let inspector = Inspector::new(&sources);
        AppState {
            sources,
            client_port,
            asker,
            inspector,
            looker,
            placement,
            backups: Backups::default(),
            faults,
        }
    }

    /// Changes the link faults. Stores and sends them under one lock, so the stored copy matches
    /// the last one sent.
    pub(crate) fn change_faults(&self, change: impl FnOnce(&mut Faults)) {
        let mut faults = self.faults();
        change(&mut faults);
        if let Some(cluster) = &self.sources.cluster {
            cluster.set_faults(faults.clone());
        }
    }

    pub(crate) fn faults(&self) -> MutexGuard<'_, Faults> {
        lock(&self.faults)
    }

    pub(crate) fn archive(&self) -> quorate_archive::Status {
        self.sources.archive.as_ref().map(|status| status()).unwrap_or_default()
    }

    /// What limits this node, and the clients that wait.
    pub(crate) fn load(&self) -> serde_json::Value {
        let totals = &self.sources.measured.gateway;
        let bottleneck = totals.bottleneck();
        let crowds = bottleneck
            .iter()
            .flat_map(|it| &it.crowds)
            .map(|it| json!({ "client": it.client, "command": it.command, "waiting": it.waiting }));
        json!({
            "limited_by": bottleneck.as_ref().map(|it| it.limit),
            "crowds": Vec::from_iter(crowds),
            "waiting_clients": totals.waiting_clients(),
            "waited_us": totals.waited().as_micros() as u64,
        })
    }

    /// The statistics of this node's values on disk, if it has any and its replicas answer.
    pub(crate) async fn cold_figures(&self) -> Option<BTreeMap<&'static str, u64>> {
        if !self.sources.values_on_disk {
            return None;
        }
        let groups = self.status().await.ok()?.groups;
        let each = |name: &'static str| {
            groups.iter().filter_map(move |group| group.status.figures.get(name).copied())
        };
        let summed = ["cold_keys", "cold_bytes", "resident_bytes", "cache_hits", "cache_misses"];
        let mut figures = BTreeMap::from(summed.map(|name| (name, each(name).sum::<u64>())));
        // The replicas share the cache.
        figures.insert("cache_bytes", each("cache_bytes").max().unwrap_or_default());
        Some(figures)
    }

    pub(crate) async fn status(&self) -> Result<NodeStatus, Refusal> {
        self.asker.ask().await.map_err(|why| self.no_status(why))
    }

    fn no_status(&self, why: NoAnswer) -> Refusal {
        let mailboxes = self.sources.node.mailboxes();
        let rsms = mailboxes.iter().filter(|stats| stats.name().role == Role::Rsm);
        let mut text = format!("the rsm {why}");
        for view in rsms.map(|stats| stats.actor()) {
            text += &format!("; {} has {} messages waiting", view.name, view.depth);
            if let Some(busy) = view.busy {
                let ms = busy.age_ns / 1_000_000;
                text += &format!(" and has been at a {} for {ms} ms", busy.kind);
            }
            text += &format!(", see /debug/actors/{}/mailbox", view.name);
        }
        unavailable(text)
    }

    pub(crate) fn no_actor(&self, text: &str) -> Refusal {
        let node = self.sources.node.id();
        let elsewhere = text.parse::<Name>().ok().filter(|name| name.node != node);
        let mut words = match elsewhere {
            Some(name) => format!("{name} lives on {}, and this is {node}; ask there", name.node),
            None => {
                let text: String = text.chars().take(64).collect();
                format!("no actor `{text}` on {node}; see `actors` for the actors on this node")
            }
        };
        words.truncate(256);
        let mailboxes = self.sources.node.mailboxes();
        let names = mailboxes.iter().map(|stats| stats.name().to_string()).collect::<Vec<_>>();
        Refusal::new(StatusCode::NOT_FOUND, words).with("actors", names)
    }

    /// DASHBOARD-3: checks that fault injection is enabled and the request is not cross-origin.
    pub(crate) fn faults_allowed(&self, request: &HttpRequest) -> Result<(), Refusal> {
        if !self.sources.faults_allowed {
            return Err(forbidden(
                "faults are not allowed on this node; to crash actors and cut links on purpose, \
                 write `allow_fault_injection = true` into its configuration and start it again",
            ));
        }
        own_page(request)
    }
}
