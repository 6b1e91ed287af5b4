//! Servers with a gateway and a clerk of their own, as in a real node.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use quorate_node::config::NodeConfig;
use quorate_protocol::{FeatureLevel, GroupId, Name, NodeId, Role};
use quorate_runtime::Sender;
use serde_json::json;

use crate::{
    layout::{DATA, MASTERS},
    world::World,
};

/// A server notices a broken or a new link within this time.
const LINK_CHECK_MS: u64 = 100;

/// Where a world's clients enter the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Entrance {
    /// Each client has a clerk, as in the labs.
    #[default]
    Clerk,
    /// Clients speak the Redis protocol to the servers' gateways.
    Gateway,
}

impl Entrance {
    /// Starts every server of a world. Those with gateways run the newest version, and this waits until their groups have its
    /// feature level, which `QUORATE.ONCE` needs.
    ///
    /// # Panics
    /// If that takes over a minute.
    pub async fn start_all(self, world: &World) {
        world.entrance.set(self);
        if self == Entrance::Clerk {
            return world.start_all(false);
        }
        world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        world.start_all(false);
        for group in world.groups().into_iter().filter(|group| *group != MASTERS) {
            let node = world.members(group)[0];
            while world.status(node).await.is_none_or(|it| it.feature_level < FeatureLevel::NEWEST)
            {
                assert!(world.elapsed().as_secs() < 60, "{group} keeps its feature level");
                world.sleep_ms(10).await;
            }
        }
    }
}

/// Makes each write take this long at every replica that starts from now on. Those get watchdogs, as in a real node.
pub fn set_command_time(world: &World, time: Duration) {
    world.command_time.set(Some(time));
}

impl World {
    /// A server's `node.toml`. It has the default of each setting that the options leave open.
    pub(crate) fn settings(&self, node: NodeId) -> NodeConfig {
        let nodes = |group: GroupId| Vec::from_iter(self.members(group).iter().map(|node| node.0));
        let peer = |node: NodeId| {
            let (peer, resp) = (format!("{node}:7201"), format!("{node}:7001"));
            json!({ "node": node.0, "peer": peer, "resp": resp, "joined": self.groups_on(node).is_empty() })
        };
        let sharding = self.options.sharding.map(|sharding| {
            let spec = |group: GroupId| json!({ "group": group.0, "nodes": nodes(group) });
            let groups = Vec::from_iter(sharding.groups().into_iter().map(spec));
            json!({ "shards": sharding.shards, "shardmaster": nodes(MASTERS), "groups": groups })
        });
        let unbound = "127.0.0.1:0";
        let settings = json!({
            "cluster_id": "simulated",
            "node": node.0,
            "dir": DATA,
            "listen_peer": unbound,
            "listen_resp": unbound,
            "listen_debug": unbound,
            "redirect": if self.redirects.get() { "always" } else { "never" },
            "lossy_network": self.options.expects_loss,
            "nodes": Vec::from_iter(self.servers().into_iter().map(peer)),
            "sharding": sharding,
        });
        serde_json::from_value(settings).expect("these are the keys of a configuration")
    }

    /// Tells a server which peers are up, as its links would.
    pub(crate) async fn watch_links(self, me: NodeId, events: Sender<(NodeId, bool)>) {
        let name = Name::of_node(me, Role::Outside);
        let mut linked = BTreeMap::new();
        loop {
            for peer in self.servers().into_iter().filter(|peer| *peer != me) {
                let process = self.nodes.borrow().get(&peer).map(Rc::downgrade);
                let process = process.filter(|_| self.net.links(me, peer));
                let former = linked.remove(&peer);
                // A restart breaks the link, however quick it is.
                if !process
                    .as_ref()
                    .zip(former.as_ref())
                    .is_some_and(|(now, then)| now.ptr_eq(then))
                {
                    former.iter().for_each(|_| events.send(name, (peer, false)));
                    process.iter().for_each(|_| events.send(name, (peer, true)));
                }
                linked.extend(process.map(|process| (peer, process)));
            }
            self.sleep_ms(LINK_CHECK_MS).await;
        }
    }
}
