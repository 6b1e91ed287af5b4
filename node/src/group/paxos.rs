//! Paxos on one node: an acceptor, a proposer and a learner, wired together.

use std::sync::Arc;

use quorate_acceptor::{Acceptor, AcceptorActor, Message as ToAcceptor, Wiring as AcceptorWiring};
use quorate_learner::{Learner, LearnerActor, Message as ToLearner, Mode, Wiring as LearnerWiring};
use quorate_persistence::JournalMessage;
use quorate_proposer::{
    Config as ProposerConfig, Message as ToProposer, Proposer, ProposerActor,
    Wiring as ProposerWiring,
};
use quorate_protocol::{
    Role,
    log::{Event, Request},
};
use quorate_runtime::{Mailbox, Node, Peers, PendingActor, Sender, Transport};
use tokio::task::AbortHandle;

use crate::group::{
    config::{Engine, GroupConfig, NamedInboxes},
    journal::GroupJournal,
};

/// The three Paxos roles without a state machine, like the labs' library.
pub struct Library {
    /// The proposer.
    pub proposer: Mailbox<ToProposer>,
    /// The learner.
    pub learner: Mailbox<ToLearner>,
    /// Inboxes for messages from other nodes.
    pub inboxes: NamedInboxes,
    /// Handles that abort the actors.
    pub aborts: Vec<AbortHandle>,
}

/// Starts Paxos as a group's consensus engine.
pub(crate) fn engine(
    node: &Node,
    config: &GroupConfig,
    transport: &Arc<dyn Transport>,
    journal: &Mailbox<JournalMessage>,
    events: Sender<Event>,
) -> Engine {
    let Roles { acceptor, proposer, learner, inboxes, aborts } =
        roles(node, config, Mode::Log, transport, journal, Some(events));
    let to = proposer.clone();
    let links = Sender::from_fn(move |from, (node, up)| {
        let message = if up { ToProposer::LinkUp(node) } else { ToProposer::LinkDown(node) };
        to.send(from, message);
    });
    let bytes = Sender::from_fn(move |_, reply| acceptor.inspect(Acceptor::bytes, reply));
    let proposals = proposer.sender();
    // The learner answers a subscription with entries, and the proposer with the leader.
    let log = Sender::from_fn(move |from, request: Request| {
        if let Request::Subscribe { from: index } = request {
            proposer.send(from, Request::Subscribe { from: index }.into());
        }
        learner.send(from, request.into());
    });
    Engine { proposals, log, links, raft: None, bytes, inboxes, aborts }
}

struct Roles {
    acceptor: Mailbox<ToAcceptor>,
    proposer: Mailbox<ToProposer>,
    learner: Mailbox<ToLearner>,
    inboxes: NamedInboxes,
    aborts: Vec<AbortHandle>,
}

fn roles(
    node: &Node,
    config: &GroupConfig,
    mode: Mode,
    transport: &Arc<dyn Transport>,
    journal: &Mailbox<JournalMessage>,
    log: Option<Sender<Event>>,
) -> Roles {
    let acceptor_actor =
        PendingActor::<AcceptorActor<GroupJournal>>::new(node, config.name(Role::Acceptor));
    let proposer_actor = PendingActor::<ProposerActor>::new(node, config.name(Role::Proposer));
    let learner_actor = PendingActor::<LearnerActor>::new(node, config.name(Role::Learner));
    let acceptor = acceptor_actor.mailbox();
    let proposer = proposer_actor.mailbox();
    let learner = learner_actor.mailbox();
    let acceptors = Peers::new(acceptor.clone(), transport.clone());
    let proposers = Peers::new(proposer.clone(), transport.clone());
    let learners = Peers::new(learner.clone(), transport.clone());
    let mut inboxes = NamedInboxes::new();
    inboxes.insert(acceptor.name(), acceptor.inbox());
    inboxes.insert(proposer.name(), proposer.inbox());
    inboxes.insert(learner.name(), learner.inbox());
    // A node that lags may not know this member's generation.
    inboxes.insert(learner.name().on(config.me.node.machine()), learner.inbox());

    let (group, me) = (config.group, acceptor.name());
    let wiring = AcceptorWiring { proposers: proposers.sender(), learner: learner.sender() };
    let (journal, durability) = (journal.clone(), acceptor.sender());
    let newcomer = config.me.node.generation() > 0 && !config.formation().votes(config.me.node);
    let mut aborts = vec![acceptor_actor.spawn(move |_| {
        let journal = GroupJournal::new(group, journal.clone(), durability.clone());
        AcceptorActor::new(me, newcomer, journal, wiring.clone())
    })];

    let wiring = LearnerWiring {
        acceptor: acceptor.sender(),
        learners: learners.clone(),
        proposers: proposers.sender(),
        log: log.clone(),
    };
    let formation = config.formation();
    // A member that joined later learns earlier configurations from the log or a checkpoint.
    let initial = config.admitted.clone().unwrap_or_else(|| formation.clone());
    let (timing, me) = (config.learner_timing, config.me);
    aborts.push(learner_actor.spawn(move |_| {
        let core = Learner::new(me.node, initial.clone(), mode, timing);
        LearnerActor::new(if newcomer { core } else { core.of_founder() }, wiring.clone())
    }));

    let wiring = ProposerWiring { acceptors, learners, proposers, log };
    let proposer_config = ProposerConfig {
        me: config.me,
        formation,
        mode,
        limits: config.limits,
        timing: config.timing,
    };
    aborts.push(proposer_actor.spawn(move |_| {
        ProposerActor::new(Proposer::new(proposer_config.clone()), wiring.clone())
    }));
    Roles { acceptor, proposer, learner, inboxes, aborts }
}

/// Starts the labs' Paxos library on this node. It decides independent instances and has no log.
pub fn library(
    node: &Node,
    config: &GroupConfig,
    transport: &Arc<dyn Transport>,
    journal: &Mailbox<JournalMessage>,
) -> Library {
    let Roles { proposer, learner, inboxes, aborts, .. } =
        roles(node, config, Mode::Instances, transport, journal, None);
    Library { proposer, learner, inboxes, aborts }
}
