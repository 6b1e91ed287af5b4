//! Exchanges news with the other gateways.

use std::time::Duration;

use quorate_protocol::NodeId;
use quorate_runtime::Context;

use crate::{
    ConnectionId, Message, Pause,
    actor::{
        Gateway, Timer,
        news::{Effect, News, Order},
    },
};

impl Gateway {
    /// Holds back a client's reply until the other nodes know of its change.
    pub(in crate::actor) fn await_peers(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        if !self.clients.awaits_peers(id) && self.news.hold(id) {
            self.clients.set_awaits_peers(id, true);
        }
        ctx.request_flush();
    }

    /// Has the other nodes execute a client's command too. In Redis Cluster, it concerns only one node.
    pub(in crate::actor) fn order(
        &mut self,
        id: ConnectionId,
        order: Order,
        ctx: &mut Context<Self>,
    ) {
        if !self.info.redirects() {
            self.news.order(order);
            self.await_peers(id, ctx);
        }
    }

    pub(in crate::actor) fn obey(&mut self, order: &Order, ctx: &mut Context<Self>) {
        match *order {
            Order::Pause { left_us, is_for_all } => {
                let until_us = self.info.now_us.saturating_add(left_us);
                self.info.pause = (left_us > 0).then_some(Pause { until_us, is_for_all });
                ctx.set_timer(Timer::Resume, Duration::from_micros(left_us));
            }
            Order::FlushScripts => self.info.scripts.forget_all(),
        }
    }

    pub(in crate::actor) fn on_news(&mut self, node: NodeId, news: &[u8], ctx: &mut Context<Self>) {
        match quorate_protocol::decode(news) {
            Ok(News::Question(question)) => self.on_question(node, question, ctx),
            Ok(News::Answer(answer)) => self.client_calls.on_answer(node, answer),
            Ok(news) => {
                self.news.on_news(node, news, &mut self.info.channels, self.info.now_us);
                self.spread_news(ctx);
            }
            Err(_) => {}
        }
    }

    pub(in crate::actor) fn look_at_peers(&mut self, ctx: &mut Context<Self>) {
        let linked =
            self.info.topology.peers().iter().filter(|peer| peer.alive).map(|peer| peer.node);
        linked.clone().for_each(|node| self.repeat_calls(node, ctx));
        self.news.look(linked, &mut self.info.channels, self.info.now_us);
        self.spread_news(ctx);
    }

    /// Sends the changes of this turn.
    pub(in crate::actor) fn flush_news(&mut self, ctx: &mut Context<Self>) {
        if self.news.is_due() {
            self.news.flush(&self.info.channels, self.info.now_us);
            self.spread_news(ctx);
        }
    }

    pub(in crate::actor) fn spread_news(&mut self, ctx: &mut Context<Self>) {
        self.blocked.look(&self.info);
        // A released client may cause further news, which must follow these.
        let mut released = vec![];
        for effect in self.news.take_effects() {
            match effect {
                Effect::Send(node, news) => {
                    self.send_to_node(node, Message::News(quorate_protocol::encode(&news)), ctx);
                }
                Effect::Obey(order) => self.obey(&order, ctx),
                Effect::Silent(owner) => self.blocked.report_silent(owner, &self.info),
                Effect::Release(id) => released.push(id),
            }
        }
        for id in released {
            self.clients.set_awaits_peers(id, false);
            // Its next requests may make it wait again.
            self.write(id, ctx);
            self.advance(id, ctx);
        }
        self.serve_blocked(ctx);
    }
}
