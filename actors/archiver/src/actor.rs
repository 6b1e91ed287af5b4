//! Connects the archiver's core to its node: the clocks, the mailboxes and the threads of jobs.

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
};

use quorate_archive::ArchiveError;
use quorate_kvserver::{Command, Machine, Reply};
use quorate_persistence::layout::ARCHIVE_FILE;
use quorate_protocol::{GroupId, Name};
use quorate_rsm::{Answers, Archiving, Message as ToRsm, Outcome as Answered};
use quorate_runtime::{Actor, Context, Mailbox, Peers, Sender};

use crate::{
    Config, Local, Message, Wiring,
    core::{ArchiverCore, Effect, Request},
    follow,
    jobs::{self, Spool},
    messages::Answer,
    saved::Saved,
};

/// The actor that archives a node's share of the store.
pub struct Archiver {
    core: ArchiverCore,
    config: Config,
    wiring: Wiring,
    peers: Peers<Message>,
}

impl Archiver {
    /// Reads the node's file and its spool.
    pub fn new(config: Config, wiring: Wiring, ctx: &Context<Self>) -> Archiver {
        let saved = Saved::load(config.disk.as_ref(), &config.dir, &config.cluster).unwrap_or_else(|error| {
            tracing::warn!(%error, "the file `{ARCHIVE_FILE}` is unusable; the other nodes send its content again");
            Saved::new(&config.cluster)
        });
        let (spool, mut tails) = (Spool::new(&config), wiring.tails.take());
        for (group, name, bytes) in spool.recover() {
            tails.entry(group).or_default().spooled.insert(name, bytes);
        }
        ctx.node().hybrid_clock().set_on(saved.decision.archive.is_some());
        let core = ArchiverCore::new((ctx.name().node, config.limits), saved, tails, ctx.uptime());
        let peers = Peers::new(ctx.mailbox().clone(), wiring.transport.clone());
        Archiver { core, config, wiring, peers }
    }

    fn read_node(&mut self, ctx: &Context<Self>) {
        let (now, node) = (&mut self.core.now, ctx.node());
        (now.wall_ms, now.stamp_ms) = (node.wall_ms(), node.stamp_ms());
        now.started_ms = node.hybrid_clock().agreed_ms(0);
        (now.nodes, now.hosted) =
            ((self.wiring.nodes)(), (self.wiring.rsms)().into_keys().collect());
    }

    fn step(&mut self, ctx: &mut Context<Self>, step: impl FnOnce(&mut ArchiverCore)) {
        (self.core.now.uptime, self.core.now.chance) = (ctx.uptime(), ctx.rng().number());
        step(&mut self.core);
        let (me, mut rsms) = (ctx.name(), None);
        for effect in std::mem::take(&mut self.core.out) {
            match effect {
                Effect::Send(node, message) => self.peers.send(me, node, message),
                Effect::SendToOthers(message) => {
                    let others = self.core.now.nodes.iter().copied().filter(|it| *it != me.node);
                    self.peers.send_all(me, &Vec::from_iter(others), message);
                }
                Effect::Reply(operator, decided) => operator.send(me, decided),
                Effect::Ask(group, request) => {
                    if let Some(rsm) = rsms.get_or_insert_with(|| (self.wiring.rsms)()).get(&group)
                    {
                        ask(rsm, request, ctx);
                    }
                }
                Effect::Start(task, number, work) => {
                    let (config, chance) =
                        (self.config.clone(), [(); 4].map(|()| ctx.rng().number()));
                    let done = answering(ctx, move |result| Answer::Done(task, number, result));
                    let run = AssertUnwindSafe(move || jobs::run(*work, &config, chance));
                    let job = move || {
                        done.send(me, catch_unwind(run).unwrap_or(Err(ArchiveError::Unsealable)))
                    };
                    self.wiring.jobs.send(me, Box::new(job));
                }
                Effect::Discard(garbage) => self.wiring.jobs.send(me, Box::new(|| drop(garbage))),
                Effect::SetClockOn(is_on) => ctx.node().hybrid_clock().set_on(is_on),
                Effect::Agree(starts_ms) => ctx.node().hybrid_clock().agree(starts_ms),
                Effect::Publish(status) => self.wiring.status.send(me, *status),
                Effect::NextRound(after) => ctx.set_timer((), after),
            }
        }
    }
}

fn ask(rsm: &Mailbox<ToRsm<Machine>>, request: Request, ctx: &Context<Archiver>) {
    let send = |message| rsm.send(ctx.name(), ToRsm::Archiving(message));
    match request {
        Request::Follow => {
            send(follow(ctx.mailbox()));
            let reply = answering(ctx, |status| Answer::Status(Box::new(status)));
            rsm.send(ctx.name(), ToRsm::AskStatus(reply));
            let reply = answering(ctx, |it: Answers<Reply>| Answer::Partners(partners(&it)));
            rsm.send(ctx.name(), ToRsm::Peek { commands: vec![(0, Command::Partners)], reply });
        }
        Request::Unfollow => send(Archiving::Follow(None)),
        Request::Stamp => send(Archiving::Stamp),
        Request::Base(timeline) => {
            let reply = answering(ctx, move |base| Answer::Base(timeline, base));
            send(Archiving::AskBase(reply));
        }
    }
}

/// Returns a sender that turns an answer into a message to this archiver.
fn answering<T>(
    ctx: &Context<Archiver>,
    answer: impl Fn(T) -> Answer + Send + Sync + 'static,
) -> Sender<T> {
    let mailbox = ctx.mailbox().clone();
    Sender::from_fn(move |from, it| mailbox.send(from, Message::Answer(Local(answer(it)))))
}

fn partners(answers: &Answers<Reply>) -> BTreeSet<GroupId> {
    let [(_, Answered::Done(Reply::Each(groups)))] = &answers[..] else { return BTreeSet::new() };
    let group = |reply: &Reply| {
        if let Reply::Count(group) = reply { Some(GroupId(*group as u32)) } else { None }
    };
    groups.iter().filter_map(group).collect()
}

impl Drop for Archiver {
    fn drop(&mut self) {
        self.wiring.tails.set(std::mem::take(&mut self.core.tails));
    }
}

impl Actor for Archiver {
    type Message = Message;
    type Timer = ();

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.on_timer((), ctx);
    }

    fn receive(&mut self, from: Name, message: Message, ctx: &mut Context<Self>) {
        // Entries arrive with every batch, and need only the uptime.
        if !matches!(message, Message::Entries(_)) {
            self.read_node(ctx);
        }
        self.step(ctx, |core| core.on_message(from, message));
    }

    fn on_timer(&mut self, (): (), ctx: &mut Context<Self>) {
        for step in [ArchiverCore::before_round, ArchiverCore::round] {
            self.read_node(ctx);
            self.step(ctx, step);
        }
    }
}
