//! Handles operators' requests about the cluster's nodes.
//!
//! ```text
//!   gateway -- Manage --> here: a linearizable read, to avoid acting on stale state
//!                          `-- Manage --> membership --> ... chosen --> the reply
//! ```
//!
//! If a join would give the cluster more nodes than a group has replicas, the store is divided
//! first. From then on, the placement actor makes its groups, and removes nodes after moving their replicas.

use std::{rc::Rc, sync::Arc, time::Duration};

use quorate_clerk::{CallOutcomes, Message as ToClerk, Order, Outcome};
use quorate_gateway::{ArchiveCall, GroupMembers, Manage, MemberView, MembershipOutcome};
use quorate_kvserver::Op;
use quorate_membership::{ChangeOutcome, Message as ToMembership};
use quorate_placement::{Message as ToPlacement, Placer, Progress, SHARDS};
use quorate_protocol::{Address, Change, Configuration, GroupId, Name, NodeId};
use quorate_runtime::{Directory, Mailbox, Sender};
use quorate_shardmaster::{Command, Configuration as Assignment, Plan, Refusal, Reply};
use quorate_tls::Tls;
use tokio::{
    sync::{
        Semaphore,
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    },
    time::{sleep, timeout},
};

use crate::{
    ask::ask,
    config::NodeConfig,
    frontend::archive::ArchiveService,
    group::settings::{GROUP, MASTERS, first_stage},
    host::encryption::enrollment,
    members::{ca_holders::CaHolders, reachable::Reachable, tracker::Members},
    replicas::{families::ChoiceError, set::Replicas, status},
};

/// The interval at which a call checks whether its change has taken effect.
const LOOK: Duration = Duration::from_millis(20);
/// The timeout of a membership change, after which its outcome is unknown. A change may have to
/// wait for a checkpoint.
const CHANGE: Duration = Duration::from_secs(10);
/// How long a call waits for an automatic step of the cluster. It is shorter than the timeout of a
/// membership change.
const PREPARATION: Duration = Duration::from_secs(8);
/// How long a call waits for a checksum. If it takes longer, a later call gets the result.
const CHECKSUM: Duration = Duration::from_secs(5);
/// The maximum number of membership calls in flight.
const CALLS_MAX: usize = 64;

/// Handles operators' membership requests.
#[derive(Clone)]
pub(crate) struct AdminService {
    pub(crate) me: Name,
    pub(crate) file: NodeConfig,
    pub(crate) tls: Option<Tls>,
    pub(crate) clerk: Mailbox<ToClerk>,
    pub(crate) memberships: Directory<ToMembership>,
    pub(crate) replicas: Replicas,
    pub(crate) placement: Mailbox<ToPlacement>,
    pub(crate) archive: ArchiveService,
    pub(crate) reachable: Reachable,
    pub(crate) members: Members,
    pub(crate) ca_holders: Option<CaHolders>,
    /// Serializes joins until the placement actor takes over, because each join counts the nodes
    /// that joined before it.
    pub(crate) join_turn: Rc<Semaphore>,
}

/// A call and its reply channel.
type AdminCall = (Manage, Sender<MembershipOutcome>);

/// Creates the channel for calls.
pub(crate) fn calls() -> (Sender<AdminCall>, UnboundedReceiver<AdminCall>) {
    let (send, calls): (UnboundedSender<AdminCall>, _) = unbounded_channel();
    // The receiver is gone only during shutdown.
    (Sender::from_fn(move |_, asked| _ = send.send(asked)), calls)
}

impl AdminService {
    /// Handles each call in its own task on this thread.
    pub(crate) async fn serve(self, mut calls: UnboundedReceiver<AdminCall>) {
        let under_way = Rc::new(());
        while let Some((call, reply)) = calls.recv().await {
            if Rc::strong_count(&under_way) > CALLS_MAX {
                let why = format!("{CALLS_MAX} membership requests are in progress: try again");
                reply.send(self.me, MembershipOutcome::Refused(why));
                continue;
            }
            let (admin, counted) = (self.clone(), under_way.clone());
            actix_rt::spawn(async move {
                let managed = admin.answer(call).await;
                reply.send(admin.me, managed);
                drop(counted);
            });
        }
    }

    async fn answer(&self, call: Manage) -> MembershipOutcome {
        match call {
            Manage::Url => MembershipOutcome::Done(self.url()),
            Manage::Archive(ArchiveCall::Status) => self.archive.describe(),
            Manage::Archive(call) => match self.catch_up().await {
                true => self.archive.change(&call, self.me).await,
                false => MembershipOutcome::NoQuorum,
            },
            Manage::Enroll(ticket, address) => match self.execute(Manage::Join(ticket, address)).await {
                MembershipOutcome::Joined(number, _) => self.enrolled(number),
                other => other,
            },
            Manage::Join(..) if self.file.authority.is_some() => MembershipOutcome::Refused(
                "this cluster issues its nodes' certificates: join it with the line that `quorate token create` prints".into(),
            ),
            call => self.execute(call).await,
        }
    }

    fn url(&self) -> String {
        let address = self.members.peer_directory().address(self.me.node).client;
        match self.tls.as_ref().and_then(Tls::authority) {
            Some(fingerprint) => format!("quorate://{address}/{fingerprint}"),
            None => format!("redis://{address}"),
        }
    }

    /// The settings of a node that joins.
    fn settings(&self, number: NodeId) -> NodeConfig {
        self.members.peer_directory().settings(&self.file, number)
    }

    fn enrolled(&self, number: NodeId) -> MembershipOutcome {
        let answer = enrollment(&self.file, self.settings(number))
            .inspect_err(|error| tracing::warn!("{error}"));
        let answer = answer.ok().and_then(|answer| serde_json::to_string(&answer).ok());
        answer
            .map_or(MembershipOutcome::Unknown, |answer| MembershipOutcome::Joined(number, answer))
    }

    async fn execute(&self, call: Manage) -> MembershipOutcome {
        if let Manage::Checksum(group, from) = call {
            let asked = ask(|reply| self.replicas.checksum(group, from, reply, self.me));
            let checksum = timeout(CHECKSUM, asked).await.ok().flatten().flatten();
            return MembershipOutcome::Checksum(
                checksum.map(|checksum| (checksum.index, checksum.crc)),
            );
        }
        if call == Manage::List {
            // Without a majority the local view is used, since it shows the operator what is wrong.
            let was_placed = self.is_placed();
            if self.catch_up().await && self.is_placed() {
                // `quorate shards status --wait` needs the plan, which appears shortly after the
                // store is sharded.
                let _ = timeout(PREPARATION, self.planned()).await;
                if !was_placed {
                    self.catch_up().await;
                }
            }
            return MembershipOutcome::Members(self.list().await);
        }
        if call == Manage::Placement {
            return self.placement().await.map_or(MembershipOutcome::NoPlacement, |progress| {
                MembershipOutcome::Placement(serde_json::to_string(&progress).unwrap_or_default())
            });
        }
        if !self.catch_up().await {
            return MembershipOutcome::NoQuorum;
        }
        let limit = CHANGE.max(Duration::from_millis(self.file.request_deadline_ms));
        match timeout(limit, self.manage(&call)).await {
            Ok(Ok(managed) | Err(managed)) => managed,
            Err(_) => self.unfinished(&call).await,
        }
    }

    async fn manage(&self, call: &Manage) -> Result<MembershipOutcome, MembershipOutcome> {
        if let Manage::Family(choice, patterns, unix_ms) = call {
            let chosen = self.replicas.choose((*choice, patterns), *unix_ms, self.me).await;
            self.placement.send(self.me, ToPlacement::Revised);
            return Ok(match chosen {
                Ok(()) => MembershipOutcome::Done(
                    Vec::from_iter(patterns.iter().map(ToString::to_string)).join(" "),
                ),
                Err(ChoiceError::Unknown) => MembershipOutcome::Unknown,
                Err(error) => MembershipOutcome::Refused(error.to_string()),
            });
        }
        if let Manage::Keep(node) = call {
            return self.keep(*node).await;
        }
        if let Manage::Join(_, address) = call
            && let Some(node) = self.absent_member_at(address)
        {
            return Ok(self.joined(Some(node)));
        }
        if let (Manage::Remove(_), Some(holders)) = (call, &self.ca_holders) {
            holders.enter_members().await;
        }
        let _turn = match call {
            Manage::Join(..) if !self.is_placed() => self.join_turn.acquire().await.ok(),
            _ => None,
        };
        let was_placed = self.is_placed();
        if !was_placed && !self.needs_sharding(call) {
            let change = self.change(call)?;
            let (now, before) = self.make(GROUP, &change).await?;
            // Another node may have sharded the store meanwhile. This group's members are then no
            // longer the cluster's node list.
            if now.division.is_none() {
                return Ok(self.made(&change, &now, before));
            }
        } else if !was_placed {
            self.shard().await?;
        }
        self.planned().await;
        if *call == Manage::Divide {
            let has_split = self.split_whole().await?;
            let members = self.members.peer_directory().newest().to_string();
            return Ok(if was_placed && !has_split {
                MembershipOutcome::AlreadySo(members)
            } else {
                MembershipOutcome::Done(members)
            });
        }
        let change = self.change(call)?;
        if let Change::Remove(node) = change
            && self.members.peer_directory().newest().member_at(node).is_some()
        {
            return self.drain(node.machine()).await;
        }
        let (now, before) = self.make(MASTERS, &change).await?;
        Ok(self.made(&change, &now, before))
    }

    /// Finds an unreachable member with the same peer and client addresses. A node that joins from
    /// those addresses is that member with a new disk, so the groups readmit it as usual.
    fn absent_member_at(&self, address: &Address) -> Option<NodeId> {
        let known = self.members.peer_directory();
        let node = known.at(&address.peer)?;
        let is_up = node == self.me.node || self.reachable.get().contains(&node);
        let is_member = known.newest().member_at(node).is_some();
        (is_member && !is_up && known.address(node) == *address).then_some(node)
    }

    /// Whether a call has to shard the store first.
    fn needs_sharding(&self, call: &Manage) -> bool {
        if first_stage(&self.file).is_sharded() || *call == Manage::Divide {
            return true;
        }
        let Manage::Join(ticket, _) = call else { return false };
        let known = self.members.peer_directory();
        let machines = known.machines().len();
        // An even-sized group tolerates no more failures than the next smaller one, so it grows
        // before the store is sharded.
        known.newest().joined(*ticket).is_none() && machines >= 3 && machines % 2 == 1
    }

    /// Makes the shardmaster's group responsible for the cluster's membership.
    async fn shard(&self) -> Result<(), MembershipOutcome> {
        let (group, machines) = match first_stage(&self.file).is_sharded() {
            false => (GROUP, vec![]),
            true => {
                let known = self.members.peer_directory();
                (
                    MASTERS,
                    known.machines().into_iter().map(|node| (node, known.address(node))).collect(),
                )
            }
        };
        self.make(group, &Change::Divide(machines)).await.map(|_| ())
    }

    /// Splits a store that has stayed in one shard. It then gets a group for each node. Returns whether it had one shard.
    async fn split_whole(&self) -> Result<bool, MembershipOutcome> {
        loop {
            let (plan, configuration) = self.plan().await?;
            if configuration.shards() != 1 || first_stage(&self.file).is_sharded() {
                return Ok(false);
            }
            let next = Plan { number: plan.number + 1, is_splitting: true, ..Plan::clone(&plan) };
            let mut split = Arc::unwrap_or_clone(configuration).split(SHARDS);
            split.number += 1;
            // The groups adopt one split at a time.
            if !plan.is_splitting && self.replace(next, split.into()).await? {
                self.placement.send(self.me, ToPlacement::Revised);
                return Ok(true);
            }
            sleep(LOOK).await;
        }
    }

    /// Moves the replicas away from a node. Waits for its removal, unless it is this node.
    async fn drain(&self, node: NodeId) -> Result<MembershipOutcome, MembershipOutcome> {
        self.revise(|plan, progress| {
            if plan.leaving.contains(&node) {
                return Ok(());
            }
            plan.leaving.insert(node);
            progress.objection_to_removing(node).map(MembershipOutcome::Refused).map_or(Ok(()), Err)
        })
        .await?;
        // MEMBERSHIP-5. The removal now proceeds automatically, so no reply may report a failure.
        loop {
            let now = self.members.peer_directory().newest().clone();
            if node == self.me.node {
                // This node stops when it is removed, which may be at any moment.
                return Ok(MembershipOutcome::Leaving(now.to_string()));
            }
            if now.member_at(node).is_none() && !now.is_joint() {
                // MEMBERSHIP-3. Reply only once the remaining members no longer need the node.
                return Ok(match self.make(MASTERS, &now.removal(node)).await {
                    Ok((now, _)) => MembershipOutcome::Done(now.to_string()),
                    Err(_) => MembershipOutcome::Leaving(now.to_string()),
                });
            }
            sleep(LOOK).await;
        }
    }

    /// Cancels a removal.
    async fn keep(&self, node: NodeId) -> Result<MembershipOutcome, MembershipOutcome> {
        let now = self.members.peer_directory().newest().clone();
        if now.member_at(node).is_none() {
            return Err(MembershipOutcome::Refused(format!(
                "{node} is not a member; the members are {now}"
            )));
        }
        // The placement actor may already be removing the node, if it has no replicas left.
        let cancel = |plan: &mut Plan, _: &Progress| {
            let has_replicas = plan.groups.values().any(|group| group.nodes.contains(&node));
            match !plan.leaving.remove(&node) || has_replicas {
                true => Ok(()),
                false => Err(MembershipOutcome::Refused(format!(
                    "{node} has given away its replicas, so its removal goes on"
                ))),
            }
        };
        Ok(match self.is_placed() && self.revise(cancel).await? {
            true => MembershipOutcome::Done(now.to_string()),
            false => MembershipOutcome::AlreadySo(now.to_string()),
        })
    }

    /// Applies `change` to the latest plan, so that a concurrent or delayed call cannot bypass its
    /// checks. Returns whether the plan changed.
    async fn revise(
        &self,
        change: impl Fn(&mut Plan, &Progress) -> Result<(), MembershipOutcome>,
    ) -> Result<bool, MembershipOutcome> {
        loop {
            let (before, configuration) = self.plan().await?;
            let (mut plan, mut progress) =
                (Plan::clone(&before), self.progress().await.unwrap_or_default());
            for one in &mut progress.nodes {
                one.leaving = plan.leaving.contains(&NodeId(one.node));
            }
            change(&mut plan, &progress)?;
            if plan == *before {
                return Ok(false);
            }
            plan.number += 1;
            if self.replace(plan, configuration).await? {
                return Ok(true);
            }
        }
    }

    async fn plan(&self) -> Result<(Arc<Plan>, Arc<Assignment>), MembershipOutcome> {
        match self.administer(Command::Plan).await {
            Some(Outcome::Done(Reply::Plan(plan, configuration))) => Ok((plan, configuration)),
            _ => Err(MembershipOutcome::NoQuorum),
        }
    }

    /// Replaces the plan. Returns false if it has changed since it was read.
    async fn replace(
        &self,
        plan: Plan,
        configuration: Arc<Assignment>,
    ) -> Result<bool, MembershipOutcome> {
        match self.administer(Command::Revise { plan: plan.into(), configuration }).await {
            Some(Outcome::Done(Reply::Done { .. })) => Ok(true),
            Some(Outcome::Done(Reply::Refused(Refusal::Outdated))) => Ok(false),
            Some(Outcome::Done(Reply::Refused(why))) => {
                Err(MembershipOutcome::Refused(why.to_string()))
            }
            _ => Err(MembershipOutcome::Unknown),
        }
    }

    /// The reply to a call that has timed out.
    async fn unfinished(&self, call: &Manage) -> MembershipOutcome {
        let nodes = self.progress().await.unwrap_or_default().nodes;
        match nodes.iter().any(|one| one.leaving && *call == Manage::Remove(NodeId(one.node))) {
            true => MembershipOutcome::Leaving(self.members.peer_directory().newest().to_string()),
            false => MembershipOutcome::Unknown,
        }
    }

    /// The placement status for an operator. It counts as settled only if it covers all members
    /// that this node knows.
    async fn placement(&self) -> Option<Progress> {
        self.members.flush(self.me).await;
        let members = self.members.peer_directory().newest().clone();
        let read = move |placer: &Placer| {
            let now = placer.progress()?;
            Some(Progress { settled: now.settled && placer.has_seen(&members), ..now })
        };
        ask(|reply| self.placement.inspect(read, reply)).await?
    }

    /// Waits until this node has a plan.
    async fn planned(&self) {
        while self.progress().await.is_none() {
            sleep(LOOK).await;
        }
    }

    async fn progress(&self) -> Option<Progress> {
        ask(|reply| self.placement.inspect(Placer::progress, reply)).await?
    }

    async fn administer(&self, command: Command) -> Option<Outcome<Reply>> {
        let call = |reply| {
            self.clerk.send(self.me, ToClerk::Administer { calls: vec![(0, command)], reply })
        };
        let outcomes: CallOutcomes = ask(call).await?;
        outcomes.into_iter().next().map(|(_, outcome)| outcome)
    }

    /// Performs a linearizable read, so that this node has all earlier decisions. Returns false
    /// without a majority.
    async fn catch_up(&self) -> bool {
        let has_majority = self.read().await;
        self.members.flush(self.me).await;
        has_majority
    }

    /// Reads from the group that manages the cluster's membership. Returns whether it replied.
    async fn read(&self) -> bool {
        if self.is_placed() {
            return matches!(
                self.administer(Command::Query { number: None }).await,
                Some(Outcome::Done(_))
            );
        }
        let read = |reply| {
            let ops = vec![(0, Order::NONE, Op::count((0, 0)))];
            self.clerk.send(self.me, ToClerk::Submit { ops, reply });
        };
        let outcomes: Option<quorate_clerk::Outcomes> = ask(read).await;
        let outcome = outcomes.and_then(|outcomes| outcomes.into_iter().next());
        matches!(outcome, Some((_, Outcome::Done(_))))
    }

    /// The change that a call asks for.
    fn change(&self, call: &Manage) -> Result<Change, MembershipOutcome> {
        let peer_directory = self.members.peer_directory();
        let now = peer_directory.newest();
        let refused = |text: String| Err(MembershipOutcome::Refused(text));
        let (own, wanted) = match call {
            Manage::Join(ticket, address) => (now.joined(*ticket), Some(address)),
            Manage::Add(node, address) => (Some(*node), Some(address)),
            Manage::Replace(node, address) => (Some(*node), address.as_ref()),
            _ => (None, None),
        };
        // When two nodes swap addresses, the first one takes an address that is still registered to
        // the second.
        let has_left = |other: NodeId, peer: &str| {
            let Manage::Replace(node, _) = call else { return false };
            let is_up = other == self.me.node || self.reachable.get().contains(&other);
            !is_up || self.file.nodes.iter().any(|one| one.node == node.0 && one.peer == peer)
        };
        if let Some(Address { peer, .. }) = wanted
            && let Some(other) = peer_directory.at(peer).filter(|other| Some(*other) != own)
            && !has_left(other, peer)
        {
            return refused(format!(
                "{other} is at {peer} already: give each node an address of its own, or remove {other}"
            ));
        }
        match call {
            Manage::List
            | Manage::Checksum(..)
            | Manage::Placement
            | Manage::Divide
            | Manage::Family(..)
            | Manage::Enroll(..)
            | Manage::Url
            | Manage::Archive(_)
            | Manage::Keep(_) => refused("this changes no members".into()),
            Manage::Remove(node) => Ok(now.removal(*node)),
            Manage::Join(ticket, address) => {
                Ok(Change::Join { ticket: *ticket, address: address.clone() })
            }
            Manage::Add(node, address) => match now.member_at(*node) {
                Some(_) if peer_directory.address(*node).peer == address.peer => {
                    Err(MembershipOutcome::AlreadySo(now.to_string()))
                }
                Some(member) => refused(format!(
                    "{member} is a member already, at {}; use `replace` to change its address",
                    peer_directory.address(*node)
                )),
                None => Ok(now.locate(*node, address.clone())),
            },
            Manage::Replace(node, address) => match (now.member_at(*node), address) {
                (None, _) => refused(format!("{node} is not a member: `add` it")),
                // The group admits the node on its own request, without operator action.
                (Some(_), None) => Err(MembershipOutcome::AlreadySo(now.to_string())),
                (Some(_), Some(address)) => Ok(now.locate(*node, address.clone())),
            },
        }
    }

    /// Changes a group's membership. Returns the new members, and whether the change was already in
    /// effect.
    async fn make(
        &self,
        group: GroupId,
        change: &Change,
    ) -> Result<(Configuration, bool), MembershipOutcome> {
        let Some(membership) = self.memberships.here(group) else {
            return Err(MembershipOutcome::Refused(format!(
                "this node has no replica of {group}: ask another one"
            )));
        };
        let change = change.clone();
        let outcome =
            ask(|reply| membership.send(self.me, ToMembership::Manage { change, reply })).await;
        // The reply to the operator may need the addresses that this change added.
        self.members.flush(self.me).await;
        match outcome {
            Some(ChangeOutcome::Done(now)) => Ok((now, false)),
            Some(ChangeOutcome::AlreadySo(now)) => Ok((now, true)),
            Some(ChangeOutcome::Refused(why)) => Err(MembershipOutcome::Refused(why)),
            Some(ChangeOutcome::Unknown) | None => Err(MembershipOutcome::Unknown),
        }
    }

    fn made(&self, change: &Change, now: &Configuration, before: bool) -> MembershipOutcome {
        if let Change::Join { ticket, .. } = change {
            return self.joined(now.joined(*ticket));
        }
        match before {
            true => MembershipOutcome::AlreadySo(now.to_string()),
            false => MembershipOutcome::Done(now.to_string()),
        }
    }

    /// The answer to a node that joins under this number.
    fn joined(&self, number: Option<NodeId>) -> MembershipOutcome {
        match number.map(|number| (number, self.settings(number).to_toml())) {
            Some((number, Ok(settings))) => MembershipOutcome::Joined(number, settings),
            _ => MembershipOutcome::Unknown,
        }
    }

    async fn list(&self) -> Vec<GroupMembers> {
        let status = status::collect(&self.replicas, self.me).await.unwrap_or_default();
        let known = self.replicas.members();
        self.members.flush(self.me).await;
        let (up, peer_directory, me) =
            (self.reachable.get(), self.members.peer_directory(), self.me.node);
        let groups = known.into_iter().map(|(group, (own, now))| {
            let status = status.iter().find(|status| status.group == group.0);
            let now = if now.voters.is_empty() && self.members.cluster_group() == Some(group) {
                peer_directory.newest()
            } else {
                &now
            };
            let view = |node: NodeId, role: &'static str| {
                let address = peer_directory.address(node.machine());
                // An earlier member on this machine, whose directory was lost, is unreachable.
                let reachable = if node.machine() == me {
                    own == Some(node)
                } else {
                    up.contains(&node.machine())
                };
                MemberView { node, role, peer: address.peer, client: address.client, reachable }
            };
            let role = |node: &NodeId| match (now.voters.contains(node), now.votes(*node)) {
                (true, _) => "voter",
                (false, true) => "leaving",
                (false, false) => "learner",
            };
            let members = now.members().into_iter().map(|node| view(node, role(&node)));
            let expected = now.lives.keys().filter(|node| now.is_expected(**node));
            let members = members.chain(expected.map(|node| view(*node, "expected")));
            GroupMembers {
                group: group.0,
                node: me,
                leader: status.and_then(|status| status.status.leader.map(NodeId)),
                applied: status.map_or(0, |status| status.status.applied),
                members: members.collect(),
            }
        });
        groups.collect()
    }

    fn is_placed(&self) -> bool {
        self.members.sharding().is_placed()
    }
}
