//! CLIENT LIST and CLIENT KILL, which operate on all connections of this node.

use bytes::Bytes;

use super::{Action, Connections, GatewayCall, Selection, action::ParseResult, error, spec::Call};
use crate::{NodeInfo, Session, resp::Value};

impl Selection {
    fn fits(&self, session: &Session, own: u64) -> bool {
        let is = |wanted: &Option<Bytes>, address: &str| {
            wanted.as_ref().is_none_or(|wanted| wanted == address.as_bytes())
        };
        !(self.is_empty || self.others_only && session.id == own)
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&session.id))
            && self.listens.is_none_or(|listens| listens != session.subscriptions.is_empty())
            && is(&self.peer, &session.peer)
            && is(&self.local, &session.local)
            && self.user.as_ref().is_none_or(|user| *user == session.identity.name())
    }

    /// Applies the TYPE filter. No client here is a master or a replica.
    fn of_kind(&mut self, kind: &[u8]) -> Result<(), Value> {
        match kind.to_ascii_lowercase().as_slice() {
            b"normal" => self.listens = Some(false),
            b"pubsub" => self.listens = Some(true),
            b"master" | b"replica" | b"slave" => self.is_empty = true,
            _ => return Err(Value::error([b"ERR Unknown client type '", kind, b"'"].concat())),
        }
        Ok(())
    }
}

impl Connections {
    /// Returns the reply for connection `own`, and the ids of the connections to close.
    pub fn answer<'a>(
        &self,
        own: u64,
        sessions: impl Iterator<Item = &'a Session>,
        node: &NodeInfo,
    ) -> (Value, Vec<u64>) {
        let selection = match self {
            Connections::List(selection) | Connections::Kill(selection) => selection.clone(),
            Connections::KillAt(peer) => {
                Selection { peer: Some(peer.clone()), ..Selection::default() }
            }
        };
        let found = sessions.filter(|session| selection.fits(session, own));
        if let Connections::List(_) = self {
            let lines: String = found.map(|session| session.describe(node)).collect();
            return (Value::Verbatim(lines.into()), vec![]);
        }
        let ended: Vec<u64> = found.map(|session| session.id).collect();
        let answer = match self {
            Connections::KillAt(_) if ended.is_empty() => error::fixed("ERR No such client"),
            Connections::KillAt(_) => Value::OK,
            _ => Value::count(ended.len() as u64),
        };
        (answer, ended)
    }
}

fn id(call: &Call<'_>, at: usize, wrong: &'static str) -> Result<u64, Value> {
    let id = call.integer(at).ok().and_then(|id| u64::try_from(id).ok());
    id.filter(|id| *id > 0).ok_or(error::fixed(wrong))
}

pub(super) fn list(call: &mut Call<'_>) -> ParseResult {
    let mut selection = Selection::default();
    match call.len() {
        2 => {}
        4 if call.is(2, "TYPE") => selection.of_kind(call.arg(3))?,
        4.. if call.is(2, "ID") => {
            let ids = (3..call.len()).map(|at| id(call, at, "ERR Invalid client ID"));
            selection.ids = Some(ids.collect::<Result<_, _>>()?);
        }
        _ => return Err(error::fixed(error::SYNTAX)),
    }
    Ok(Action::Gateway(GatewayCall::Connections(Connections::List(selection))))
}

pub(super) fn kill(call: &mut Call<'_>) -> ParseResult {
    if call.len() == 3 {
        return Ok(Action::Gateway(GatewayCall::Connections(Connections::KillAt(call.take(2)))));
    }
    let mut selection = Selection { others_only: true, ..Selection::default() };
    for at in (2..call.len()).step_by(2) {
        if at + 1 == call.len() {
            return Err(error::fixed(error::SYNTAX));
        }
        let value = Bytes::copy_from_slice(call.arg(at + 1));
        match call.arg(at).to_ascii_lowercase().as_slice() {
            b"id" => {
                let wrong = "ERR client-id should be greater than 0";
                selection.ids = Some(vec![id(call, at + 1, wrong)?]);
            }
            b"type" => selection.of_kind(&value)?,
            b"addr" => selection.peer = Some(value),
            b"laddr" => selection.local = Some(value),
            b"user" if call.node.access.users().get(&value).is_some() => {
                selection.user = Some(value)
            }
            b"user" => {
                return Err(Value::error([b"ERR No such user '", &value[..], b"'"].concat()));
            }
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => selection.others_only = true,
            b"skipme" if value.eq_ignore_ascii_case(b"no") => selection.others_only = false,
            _ => return Err(error::fixed(error::SYNTAX)),
        }
    }
    Ok(Action::Gateway(GatewayCall::Connections(Connections::Kill(selection))))
}
