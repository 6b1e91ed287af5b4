//! Executes the commands that concern the node or other clients.

use quorate_runtime::Context;
use rand::{TryRng, rngs::SysRng};

use crate::{
    CommandStats, ConnectionId, GatewayCall, Seq,
    actor::{Gateway, news::Order},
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
            GatewayCall::Connections(call) => return self.call_all_nodes((id, seq), call, ctx),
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
