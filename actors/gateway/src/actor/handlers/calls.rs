//! Executes the commands that concern the node or other clients.

use quorate_kvserver::commands;
use quorate_runtime::Context;
use rand::{TryRng, rngs::SysRng};

use crate::{
    CommandStats, ConnectionId, Connections, GatewayCall, Seq,
    actor::{Gateway, blocked::UnblockRequest, news::Order},
    resp::Value,
};

impl Gateway {
    /// Executes a client's call.
    pub(in crate::actor) fn on_call(
        &mut self,
        id: ConnectionId,
        seq: Seq,
        call: GatewayCall,
        ctx: &mut Context<Self>,
    ) {
        let answer = match call {
            GatewayCall::Connections(call) => return self.on_connections(id, seq, &call),
            GatewayCall::SlowLog(call) => self.reports.slow_log(&call, &self.info),
            GatewayCall::Password { digits } => password(digits),
            GatewayCall::AccessLog(call) => self.reports.access_log(call, &self.info),
            GatewayCall::Configure(settings) => {
                self.info.settings = settings;
                self.reports.on_settings(&self.info);
                Value::OK
            }
            GatewayCall::Track(tracking) => {
                let has_prefixes = tracking.as_ref().is_some_and(|it| it.prefixes.is_some());
                match self.caches.track(id, tracking, &mut self.clients) {
                    Some(()) => {
                        self.listen_to_changes(ctx);
                        // In other modes, a key that nobody relays yet is invalidated after each read.
                        if has_prefixes {
                            self.await_relays(id, ctx);
                        }
                        Value::OK
                    }
                    None => Value::error("ERR The client ID you want redirect to does not exist"),
                }
            }
            GatewayCall::Unblock { client, with_error } => {
                let client = ConnectionId(client);
                let other = self.clients.get(&client);
                if other.is_some_and(|client| client.connection.may_wait()) {
                    let (caller, call) = ((id, seq), call);
                    return self.blocked.unblock_later(UnblockRequest { client, caller, call });
                }
                if self.blocked.has(client) {
                    let answer = match with_error {
                        true => Value::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
                        false => commands::NOTHING,
                    };
                    return self.blocked.leave(client, answer, Some((id, seq)));
                }
                Value::Integer(0)
            }
            GatewayCall::ResetCounters => {
                self.config.counts.reset(&self.info);
                self.info.commands = CommandStats::default();
                Value::OK
            }
            GatewayCall::Pause(pause) => {
                let left_us =
                    pause.map_or(0, |pause| pause.until_us.saturating_sub(self.info.now_us));
                let order =
                    Order::Pause { left_us, is_for_all: pause.is_some_and(|it| it.is_for_all) };
                self.obey(&order, ctx);
                self.order(id, order, ctx);
                Value::OK
            }
        };
        if let Some(client) = self.clients.get_mut(&id) {
            client.connection.complete_call(seq, answer);
        }
    }

    /// Executes CLIENT LIST or CLIENT KILL.
    fn on_connections(&mut self, id: ConnectionId, seq: Seq, call: &Connections) {
        let sessions = self.clients.values().map(|client| client.connection.session());
        let (answer, ended) = call.answer(id.0, sessions, &self.info);
        for other in ended.iter().copied().filter(|other| *other != id.0) {
            self.clients.close(ConnectionId(other), &mut self.info);
        }
        if let Some(client) = self.clients.get_mut(&id) {
            client.connection.complete_call(seq, answer);
            if ended.contains(&id.0) {
                client.connection.end();
            }
        }
    }
}

fn password(digits: usize) -> Value {
    let mut bytes = vec![0; digits.div_ceil(2)];
    if let Err(error) = SysRng.try_fill_bytes(&mut bytes) {
        return Value::error(format!("ERR no randomness from the system: {error}"));
    }
    let mut password: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    password.truncate(digits);
    Value::bulk(password)
}
