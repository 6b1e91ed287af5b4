//! CLIENT LIST and CLIENT KILL, which select among a node's connections.

use bytes::Bytes;

use super::{
    Action, Connections, GatewayCall, Selection, action::ParseResult, error, gateway_call::Filter,
    spec::Call,
};
use crate::{NodeInfo, Session, resp::Value};

impl Filter {
    fn fits(&self, session: &Session, node: &NodeInfo) -> bool {
        let seconds = |since_us| node.now_us.saturating_sub(since_us) / 1_000_000;
        match self {
            Filter::Ids(ids) => ids.contains(&session.id),
            Filter::Listens(listens) => *listens == Some(!session.subscriptions.is_empty()),
            Filter::User(name) => *name == session.identity.name(),
            Filter::Peer(address) => *address == session.peer,
            Filter::Ip(ip) => {
                let host = session.peer.rsplit_once(':').unwrap_or_default().0;
                *ip == host.trim_matches(['[', ']'])
            }
            Filter::Local(address) => *address == session.local,
            Filter::Name(name) => *name == session.name,
            Filter::Library(name) => *name == session.lib_name,
            Filter::LibraryVersion(version) => *version == session.lib_version,
            Filter::Database(number) => *number == u64::from(session.database.number()),
            Filter::Flags(flags) => flags.iter().all(|flag| char::from(*flag) == session.flag()),
            Filter::Capabilities(letters) => letters.is_empty() || session.takes_redirects,
            Filter::Age(least) => seconds(session.since_us) >= *least,
            Filter::Idle(least) => seconds(session.last_us) >= *least,
        }
    }

    /// Parses a filter with one value. `name` is in lower case.
    fn read(call: &Call<'_>, name: &str, at: usize) -> Result<Filter, Value> {
        let value = Bytes::copy_from_slice(call.arg(at));
        let quoted = |start: &str, end: &str| {
            Err(Value::error([start.as_bytes(), &value, end.as_bytes()].concat()))
        };
        let number = |name: &str, least: u64, low: &str| {
            let wrong = |why: &str| Value::error(format!("ERR {name} {why}"));
            let number =
                call.integer(at).map_err(|_| wrong("is not an integer or out of range"))?;
            u64::try_from(number).ok().filter(|number| *number >= least).ok_or_else(|| wrong(low))
        };
        let is_of = |letters: &[u8]| value.iter().all(|letter| letters.contains(letter));
        Ok(match name {
            "type" => Filter::Listens(match &value.to_ascii_lowercase()[..] {
                b"normal" => Some(false),
                b"pubsub" => Some(true),
                b"master" | b"primary" | b"replica" | b"slave" => None,
                _ => return quoted("ERR Unknown client type '", "'"),
            }),
            "user" if call.node.access.users().get(&value).is_none() => {
                return quoted("ERR No such user '", "'");
            }
            "flags" if !is_of(b"AbBcdeEiIMNOPrRStTuUx") => {
                return quoted("ERR Unknown flags found in the provided filter: ", "");
            }
            "capa" if !is_of(b"r") => {
                return quoted("ERR Unknown capabilities found in the provided filter: ", "");
            }
            "user" => Filter::User(value),
            "flags" => Filter::Flags(value),
            "capa" => Filter::Capabilities(value),
            "addr" => Filter::Peer(value),
            "ip" => Filter::Ip(value),
            "laddr" => Filter::Local(value),
            "name" => Filter::Name(value),
            "lib-name" => Filter::Library(value),
            "lib-ver" => Filter::LibraryVersion(value),
            "db" => Filter::Database(number("DB", 0, "number should be between 0 and 15")?),
            "maxage" => Filter::Age(number(name, 1, "should be greater than 0")?),
            "idle" => Filter::Idle(number(name, 1, "should be greater than 0")?),
            _ => return Err(error::fixed(error::SYNTAX)),
        })
    }
}

impl Selection {
    fn fits(&self, session: &Session, own: u64, node: &NodeInfo) -> bool {
        !(self.others_only && session.id == own)
            && self.filters.iter().all(|(filter, holds)| filter.fits(session, node) == *holds)
    }

    fn read(
        call: &Call<'_>,
        others_only: bool,
        wrong_id: &'static str,
    ) -> Result<Selection, Value> {
        let (mut selection, mut at) = (Selection { others_only, filters: vec![] }, 2);
        while at < call.len() {
            let word = String::from_utf8_lossy(call.arg(at)).to_lowercase();
            let name = word
                .strip_prefix("not-")
                .filter(|name| !["maxage", "idle", "skipme"].contains(name));
            let (holds, name) = (name.is_none(), name.unwrap_or(&word));
            at += 1;
            match name {
                _ if at == call.len() => return Err(error::fixed(error::SYNTAX)),
                "id" => {
                    let numbers = (at..call.len()).map_while(|at| call.integer(at).ok());
                    let ids: Option<Vec<u64>> =
                        numbers.map(|id| u64::try_from(id).ok().filter(|id| *id > 0)).collect();
                    let ids = ids.filter(|ids| !ids.is_empty()).ok_or(error::fixed(wrong_id))?;
                    at += ids.len() - 1;
                    selection.filters.push((Filter::Ids(ids), holds));
                }
                "skipme" if call.is(at, "yes") || call.is(at, "no") => {
                    selection.others_only = call.is(at, "yes");
                }
                _ => selection.filters.push((Filter::read(call, name, at)?, holds)),
            }
            at += 1;
        }
        Ok(selection)
    }
}

impl Connections {
    /// Whether the call of connection `own` is about this session.
    pub fn selects(&self, session: &Session, own: u64, node: &NodeInfo) -> bool {
        match self {
            Connections::List(selection) | Connections::Kill(selection) => {
                selection.fits(session, own, node)
            }
            Connections::KillAt(peer) => *peer == session.peer,
            Connections::Unblock { client, .. } => *client == session.id,
        }
    }

    pub(crate) fn closes(&self) -> bool {
        matches!(self, Connections::Kill(_) | Connections::KillAt(_))
    }

    /// The reply, given the number of connections that it has affected, or their descriptions.
    pub fn reply(&self, count: u64, lines: String) -> Value {
        match self {
            Connections::List(_) => Value::Verbatim(lines.into()),
            Connections::KillAt(_) if count == 0 => error::fixed("ERR No such client"),
            Connections::KillAt(_) => Value::OK,
            Connections::Kill(_) | Connections::Unblock { .. } => Value::count(count),
        }
    }
}

pub(super) fn list(call: &mut Call<'_>) -> ParseResult {
    let selection = Selection::read(call, false, "ERR Invalid client ID")?;
    Ok(Action::Gateway(GatewayCall::Connections(Connections::List(selection))))
}

pub(super) fn kill(call: &mut Call<'_>) -> ParseResult {
    let connections = match call.len() {
        3 => Connections::KillAt(call.take(2)),
        _ => Connections::Kill(Selection::read(
            call,
            true,
            "ERR client-id should be greater than 0",
        )?),
    };
    Ok(Action::Gateway(GatewayCall::Connections(connections)))
}
