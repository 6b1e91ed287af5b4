//! Deprecated aliases of released names, grouped by the public module that exports them.

#![allow(deprecated)]

fn text(error: impl ToString) -> String {
    error.to_string()
}

pub(crate) mod root {
    use super::text;
    use crate::{
        config::NodeConfig,
        fork::fork_directory,
        host::{descriptors::clients_within, protection::Exposure},
    };

    /// Like [`fork_directory`], with the error as text.
    #[deprecated(note = "use `fork_directory`")]
    pub fn fork(config: &NodeConfig) -> Result<String, String> {
        fork_directory(config).map_err(text)
    }

    /// Like [`clients_within`], with the error as text.
    #[deprecated(note = "use `clients_within`")]
    pub fn share(wanted: usize, limit: u64) -> Result<(usize, Option<String>), String> {
        clients_within(wanted, limit).map_err(text)
    }

    /// Like [`Exposure::of`], with the ports as text.
    #[deprecated(note = "use `Exposure::of`")]
    pub fn exposure(config: &NodeConfig) -> (Vec<String>, bool) {
        let Exposure { ports, is_refused } = Exposure::of(config);
        (ports.into_iter().map(text).collect(), is_refused)
    }
}

pub(crate) mod hosting {
    use crate::{
        group::actors::Services,
        replicas::hosting::{Hosted, HostingConfig, REPLICA_EPOCH_SHIFT, spawn},
    };

    /// The former name of [`REPLICA_EPOCH_SHIFT`].
    #[deprecated(note = "use `REPLICA_EPOCH_SHIFT`")]
    pub const STAY_SHIFT: u32 = REPLICA_EPOCH_SHIFT;

    /// The former name of [`HostingConfig`].
    #[deprecated(note = "use `HostingConfig`")]
    pub type Surroundings = HostingConfig;

    /// Like [`spawn`], with the error as text.
    #[deprecated(note = "use `spawn`")]
    pub fn start(services: Services, config: HostingConfig) -> Result<Hosted, String> {
        spawn(services, config).map_err(super::text)
    }
}

pub(crate) mod membership {
    use std::{collections::BTreeMap, path::PathBuf};

    use quorate_membership::Replica;
    use quorate_persistence::Disk;
    use quorate_protocol::GroupId;
    use tokio::sync::mpsc::UnboundedReceiver;

    use crate::{
        group::{actors::Services, config::GroupConfig},
        replicas::membership::{
            Begin, GroupReplica, JoinEvents, start_members, start_on_admission,
        },
    };

    /// Starts a replica and returns the actors that its membership actor sends to.
    #[deprecated(note = "pass a closure to `start_members` or `start_on_admission`")]
    pub type Start<'a> = dyn FnMut(GroupConfig) -> Result<Replica, String> + 'a;

    /// Like [`start_members`], with the error as text.
    #[deprecated(note = "use `start_members`")]
    pub fn begin(
        replicas: Vec<GroupReplica>,
        start: &mut Start<'_>,
    ) -> Result<BTreeMap<GroupId, GroupReplica>, String> {
        start_members(replicas, start)
    }

    /// Like [`start_on_admission`], with the error as text.
    #[deprecated(note = "use `start_on_admission`")]
    pub async fn wait(
        awaited: BTreeMap<GroupId, GroupReplica>,
        begun: UnboundedReceiver<Begin>,
        start: Box<Start<'static>>,
    ) {
        start_on_admission(awaited, begun, start).await;
    }

    impl GroupReplica {
        /// Like [`GroupReplica::open`], with the error as text.
        #[deprecated(note = "use `GroupReplica::open`")]
        pub fn take(
            services: &Services,
            record: (&dyn Disk, PathBuf),
            founder: bool,
            config: GroupConfig,
            events: JoinEvents<'_>,
        ) -> Result<GroupReplica, String> {
            GroupReplica::open(services, record, founder, config, events).map_err(super::text)
        }
    }
}

pub(crate) mod peer_directory {
    use std::path::Path;

    use quorate_persistence::Disk;
    use quorate_protocol::Configuration;

    use crate::members::peer_directory::{from_bytes, load};

    /// Like [`from_bytes`], with the error as text.
    #[deprecated(note = "use `from_bytes`")]
    pub fn decode(bytes: &[u8]) -> Result<Configuration, String> {
        from_bytes(bytes).map_err(super::text)
    }

    /// Like [`load`], with the error as text.
    #[deprecated(note = "use `load`")]
    pub fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Configuration>, String> {
        load(disk, path).map_err(super::text)
    }
}

mod replica_list {
    use std::path::Path;

    use quorate_persistence::Disk;
    use quorate_protocol::GroupId;

    use crate::replicas::list::ReplicaList;

    impl ReplicaList {
        /// The former name of [`ReplicaList::replica_epoch`].
        #[deprecated(note = "use `ReplicaList::replica_epoch`")]
        pub fn stay(&self, group: GroupId) -> u32 {
            self.replica_epoch(group)
        }

        /// Like [`ReplicaList::from_bytes`], with the error as text.
        #[deprecated(note = "use `ReplicaList::from_bytes`")]
        pub fn decode(bytes: &[u8]) -> Result<ReplicaList, String> {
            ReplicaList::from_bytes(bytes).map_err(super::text)
        }

        /// Like [`ReplicaList::load`], with the error as text.
        #[deprecated(note = "use `ReplicaList::load`")]
        pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<ReplicaList>, String> {
            ReplicaList::load(disk, dir).map_err(super::text)
        }
    }
}

pub(crate) mod recover {
    use std::path::Path;

    use quorate_persistence::Disk;
    use quorate_protocol::GroupId;

    use crate::recover::{Remains, Survivor, recover_group};

    /// Like [`recover_group`], with the error as text.
    #[deprecated(note = "use `recover_group`")]
    pub fn gather(
        disk: &dyn Disk,
        survivors: &[Survivor],
        group: GroupId,
    ) -> Result<Remains, String> {
        recover_group(disk, survivors, group).map_err(super::text)
    }

    impl Survivor {
        /// Like [`Survivor::lock`], with the error as text.
        #[deprecated(note = "use `Survivor::lock`")]
        pub fn open(disk: &dyn Disk, dir: &Path) -> Result<Survivor, String> {
            Survivor::lock(disk, dir).map_err(super::text)
        }

        /// Like [`Survivor::recover`], with the error as text.
        #[deprecated(note = "use `Survivor::recover`")]
        pub fn read(&self, disk: &dyn Disk, group: GroupId) -> Result<Remains, String> {
            self.recover(disk, group).map_err(super::text)
        }
    }
}
