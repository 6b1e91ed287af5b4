//! Tracks the source's replicas and Sentinels. The import uses them to find the master after a
//! failover, and to check whether another server accepts writes.
//!
//! A promoted replica simply disconnects, and its old master keeps acting as master for some
//! seconds. So the import remembers every replica that it has seen.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    error::{Fatal, Interruption, Stop},
    info::{Info, address, ask},
    login::{Login, PROBE_TIMEOUT, TIMEOUT},
    replies::array,
};
use crate::remote::Client;

/// Sentinels announce themselves on this channel of the master.
const HELLO: &[u8] = b"__sentinel__:hello";
/// Any client may publish there, so the list needs a bound.
const SENTINELS_MAX: usize = 64;

#[derive(Default)]
struct Sentinel {
    /// Empty until its announcement arrives.
    id: String,
    master_name: String,
}

/// What the import has learned about the source's servers. It outlasts the connections.
#[derive(Default)]
pub(super) struct Servers {
    /// Maps each server to the replication id that it last followed as a replica.
    followed_ids: BTreeMap<String, Option<String>>,
    sentinels: BTreeMap<String, Sentinel>,
}

/// The state of all servers other than the masters.
#[derive(Default)]
pub(super) struct Survey {
    /// Connections to the replicas.
    pub(super) replicas: Vec<Client>,
    /// Running replicas that the import cannot use, each with its address and the reason.
    pub(super) inaccessible: Vec<(String, Stop)>,
    /// One error for each server that has left its master and does not answer.
    pub(super) missing: Vec<Stop>,
    /// Whether a Sentinel has confirmed the master.
    pub(super) is_confirmed: bool,
    /// One error for each Sentinel that does not answer.
    pub(super) silent_sentinels: Vec<Stop>,
}

impl Servers {
    /// Remembers a master and its replicas.
    pub(super) fn on_master(&mut self, address: &str, info: &Info) {
        self.followed_ids.entry(address.into()).or_default();
        let id = info.get("master_replid");
        self.followed_ids.extend(info.replicas().map(|replica| (replica, Some(id.into()))));
    }

    /// Remembers a Sentinel if this command of the replication stream announces one.
    pub(super) fn on_command(&mut self, args: &[Bytes]) {
        if let [name, channel, message] = args
            && channel == HELLO
            && name.eq_ignore_ascii_case(b"publish")
            && let [host, port, id, _, master_name, ..] =
                String::from_utf8_lossy(message).split(',').collect::<Vec<_>>()[..]
            && self.sentinels.len() < SENTINELS_MAX
        {
            let sentinel = Sentinel { id: id.into(), master_name: master_name.into() };
            self.sentinels.insert(address(host, port), sentinel);
        }
    }

    pub(super) fn knows_sentinel(&self, id_prefix: &str) -> bool {
        self.sentinels.values().any(|sentinel| sentinel.id.starts_with(id_prefix))
    }

    /// Whether a server was a replica of the master with this replication id.
    pub(super) fn has_followed(&self, address: &str, id: &str) -> bool {
        self.followed_ids.get(address).is_some_and(|followed| followed.as_deref() == Some(id))
    }

    /// Returns the address of the master, or of any node of a Redis Cluster.
    ///
    /// Only a running import follows a replica to its master. Otherwise a trial run against a
    /// replica would stop the writes at a server that the user never named.
    pub(super) fn locate(&mut self, login: &Login, has_begun: bool) -> Result<String, Stop> {
        let mut others: Vec<String> =
            self.sentinels.keys().chain(self.followed_ids.keys()).cloned().collect();
        others.retain(|other| other != login.address());
        let timeout = if others.is_empty() { TIMEOUT } else { PROBE_TIMEOUT };
        let mut master_of = |address: &str, timeout| {
            let (mut client, info) = login.probe(address, timeout)?;
            let master = if info.is_sentinel() {
                self.ask_sentinel(login, &mut client)?.address("ip", "port")
            } else if info.is_master() || info.get("cluster_enabled") == "1" {
                return Ok(address.to_string());
            } else if has_begun {
                info.address("master_host", "master_port")
            } else {
                return Err(not_a_master(address));
            };
            let is_master = login.probe(&master, timeout)?.1.is_master();
            if is_master { Ok(master) } else { Err(not_a_master(&master)) }
        };
        match master_of(login.address(), timeout) {
            Err(stop @ Stop::Reconnect(_)) => {
                others.iter().find_map(|other| master_of(other, timeout).ok()).ok_or(stop)
            }
            result => result,
        }
    }

    /// Returns what a Sentinel knows about the master.
    fn ask_sentinel(&mut self, login: &Login, client: &mut Client) -> Result<Info, Stop> {
        let known = self.sentinels.get(client.address()).map(|known| known.master_name.as_str());
        let wanted = known.or(login.master_name());
        let reply = ask(client, &[b"SENTINEL", b"MASTERS"])?;
        let mut masters: Vec<Info> = array(&reply).iter().map(Info::of_pairs).collect();
        let names = masters.iter().map(|master| master.get("name")).collect::<Vec<_>>().join(", ");
        masters.retain(|master| wanted.is_none_or(|name| master.get("name") == name));
        let Ok([master]) = <[Info; 1]>::try_from(masters) else {
            return Err(Fatal::WhichMaster { sentinel: client.address().into(), names }.into());
        };
        self.sentinels.entry(client.address().into()).or_default().master_name =
            master.get("name").into();
        Ok(master)
    }

    /// Asks all Sentinels and other servers. Fails if any server besides these masters accepts
    /// writes.
    pub(super) fn survey(
        &mut self,
        login: &Login,
        masters: &BTreeMap<String, Info>,
    ) -> Result<Survey, Stop> {
        let mut survey = Survey::default();
        let attached: BTreeSet<String> = masters.values().flat_map(Info::replicas).collect();
        let listed = self.survey_sentinels(login, masters, &mut survey)?;
        let addresses: BTreeSet<&String> = self.followed_ids.keys().chain(&listed).collect();
        // A server may have several addresses.
        let mut run_ids: BTreeSet<String> =
            masters.values().map(|master| master.get("run_id").into()).collect();
        for address in addresses.into_iter().filter(|address| !masters.contains_key(*address)) {
            match login.probe(address, PROBE_TIMEOUT) {
                Ok((_, info)) if !run_ids.insert(info.get("run_id").into()) => {}
                Ok((_, info)) if info.is_master() => {
                    return Err(Interruption::SecondMaster(address.clone()).into());
                }
                Ok((client, info)) => {
                    let id = info.get("master_replid");
                    if attached.contains(address)
                        || listed.contains(address)
                        || masters.values().any(|master| master.get("master_replid") == id)
                    {
                        survey.replicas.push(client);
                    }
                }
                Err(stop) if attached.contains(address) => {
                    survey.inaccessible.push((address.clone(), stop));
                }
                Err(stop) => survey.missing.push(stop),
            }
        }
        Ok(survey)
    }

    /// Returns the replicas that the Sentinels list, which includes disconnected ones.
    fn survey_sentinels(
        &mut self,
        login: &Login,
        masters: &BTreeMap<String, Info>,
        survey: &mut Survey,
    ) -> Result<BTreeSet<String>, Stop> {
        let mut listed = BTreeSet::new();
        for address in self.sentinels.keys().cloned().collect::<Vec<_>>() {
            let answer = login.probe(&address, PROBE_TIMEOUT).and_then(|(mut client, _)| {
                let master = self.ask_sentinel(login, &mut client)?;
                ask(&mut client, &[b"SENTINEL", b"REPLICAS", master.get("name").as_bytes()])
                    .map(|replicas| (master, replicas))
            });
            let (master, replicas) = match answer {
                Ok(answer) => answer,
                Err(stop) => {
                    survey.silent_sentinels.push(stop);
                    continue;
                }
            };
            // A Sentinel has no run id for a master that it has only just begun to watch.
            let is_ours = masters.iter().any(|(address, own)| match master.get("runid") {
                "" => *address == master.address("ip", "port"),
                run_id => run_id == own.get("run_id"),
            });
            if !is_ours || master.get("flags").contains("failover_in_progress") {
                return Err(
                    Interruption::Failover { address, master: master.get("name").into() }.into()
                );
            }
            survey.is_confirmed = true;
            let replicas = array(&replicas).iter().map(Info::of_pairs);
            let replicas = replicas.filter(|replica| replica.get("port") != "0");
            listed.extend(replicas.map(|replica| replica.address("ip", "port")));
        }
        Ok(listed)
    }
}

pub(super) fn not_a_master(address: &str) -> Stop {
    Interruption::NotAMaster(address.into()).into()
}
