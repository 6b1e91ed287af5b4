//! The endpoints on the client port. A request there logs in as a user of the store, and needs a command's rights.

use std::{
    cell::RefCell,
    rc::Rc,
    sync::{Arc, Mutex},
    time::Duration,
};

use actix_web::{
    HttpMessage, HttpRequest,
    dev::ServiceRequest,
    http::{Method, StatusCode},
};
use bytes::Bytes;
use quorate_gateway::{HttpStream, KnownUsers, cmd::traits_of};
use quorate_kvserver::users::{DEFAULT, User, Users};
use quorate_protocol::Name;
use quorate_runtime::Sender;
use tokio::{sync::mpsc, time::sleep};

use crate::{
    access,
    answer::{Refusal, forbidden, unavailable},
    asker::Asker,
};

/// The gateway asks the store for the users, and learns within its deadline that there is no majority.
const USERS_TIMEOUT: Duration = Duration::from_millis(2200);
/// The interval at which a connection checks that its user still exists.
const RECHECK: Duration = Duration::from_secs(1);
const NO_MAJORITY: &str =
    "no majority confirms the users; on the debug port, the node's `debug-token` works without one";

/// The users that the node has heard of last, also before its restart.
pub struct LatestUsers {
    /// The users.
    pub users: Arc<Users>,
    /// Whether a majority has confirmed any users since the node's start. A node that was down, or has lost its disk, does not
    /// know before whether the store has a password.
    pub is_confirmed: bool,
}

/// Returns them without waiting for an actor.
type ReadLatestUsers = Box<dyn Fn() -> Arc<LatestUsers> + Send + Sync>;

/// What becomes of a request without a login.
pub(crate) enum Anonymous {
    Admitted,
    NeedsLogin,
    /// See [`LatestUsers::is_confirmed`].
    Unconfirmed,
}

/// The connections that a gateway passes on, and the way to ask it for the users.
pub struct ClientPort {
    pub(crate) connections: Mutex<Option<mpsc::Receiver<HttpStream>>>,
    users: Asker<KnownUsers>,
    latest: ReadLatestUsers,
}

impl ClientPort {
    /// `users` reaches the gateway whose [`HttpSink`](quorate_gateway::HttpSink) feeds `connections`.
    pub fn new(
        me: Name,
        connections: mpsc::Receiver<HttpStream>,
        users: Sender<Sender<KnownUsers>>,
        latest: ReadLatestUsers,
    ) -> ClientPort {
        let users = Asker::new(me, users, USERS_TIMEOUT);
        ClientPort { connections: Mutex::new(Some(connections)), users, latest }
    }

    /// Judges a request without a login. A store without a password must stay open to inspection while it has no majority, or
    /// while its gateway hangs. So this waits for the gateway only where the latest users are not enough.
    pub(crate) async fn judge_anonymous(
        &self,
        request: &ServiceRequest,
    ) -> Result<Anonymous, Refusal> {
        let right = Right::of(request.method(), request.match_info().as_str());
        let is_granted = || self.grants(&Caller::Anonymous, right);
        // A backup waits for a majority, which may have a password that this node has missed.
        let must_ask =
            right == Right::Dump || right != Right::Info && !(self.latest)().is_confirmed;
        let is_fresh =
            is_granted() && must_ask && self.users.ask().await.is_ok_and(|known| known.is_fresh);
        let LatestUsers { users, is_confirmed } = &*(self.latest)();
        match right {
            _ if !is_granted() => Ok(Anonymous::NeedsLogin),
            _ if right != Right::Info && !is_confirmed => Ok(Anonymous::Unconfirmed),
            Right::Dump if !is_fresh => Err(unavailable(NO_MAJORITY)),
            _ => {
                Caller::Anonymous.mark(request, users);
                Ok(Anonymous::Admitted)
            }
        }
    }

    /// Whether the latest users give a caller this right.
    pub(crate) fn grants(&self, caller: &Caller, right: Right) -> bool {
        caller.may(right, &(self.latest)().users)
    }

    /// Returns when a connection's user has been removed.
    pub(crate) async fn removal(&self, login: &Login) {
        loop {
            sleep(RECHECK).await;
            let name = login.0.borrow().clone();
            if let Some(name) = name
                && self.users.ask().await.is_ok_and(|known| known.users.get(&name).is_none())
            {
                return;
            }
        }
    }
}

/// Marks a request of the client port, and keeps the name of its connection's last user.
#[derive(Clone, Default)]
pub(crate) struct Login(Rc<RefCell<Option<Bytes>>>);

/// What a request reveals or changes, named by the command that does the like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    Info,
    Shards,
    Monitor,
    Dump,
    /// Without it, a backup has no users.
    Users,
    Configure,
    /// A token may fetch the CA's key too, but not replace it.
    Authority,
}

impl Right {
    fn of(method: &Method, path: &str) -> Right {
        match path {
            "/debug/authority" => Right::Authority,
            _ if ![Method::GET, Method::HEAD].contains(method) => Right::Configure,
            "/debug/backup" => Right::Dump,
            "/debug/placement" => Right::Shards,
            "/debug/v1/trace" => Right::Monitor,
            _ if path.starts_with("/debug/actors") => Right::Monitor,
            _ => Right::Info,
        }
    }

    fn command(self) -> &'static [&'static str] {
        match self {
            Right::Info => &["INFO"],
            Right::Shards => &["SHARDS", "STATUS"],
            Right::Monitor => &["MONITOR"],
            Right::Dump => &["DUMP"],
            Right::Users => &["ACL", "LIST"],
            Right::Configure => &["CONFIG", "SET"],
            Right::Authority => &["MEMBERS", "ENROLL"],
        }
    }

    fn is_granted(self, user: &User) -> bool {
        traits_of(self.command()).is_some_and(|command| match self {
            Right::Dump | Right::Monitor | Right::Shards => user.may_read_all(command),
            Right::Authority if !Right::Configure.is_granted(user) => false,
            _ => user.check(command, &[], &[]).is_ok(),
        })
    }
}

/// Who has sent a request without a token.
#[derive(Clone)]
pub(crate) enum Caller {
    /// It has shown no password, so it is the default user while that needs none.
    Anonymous,
    /// Its name and password. A stream ends when they are no longer valid.
    User(Bytes, Vec<u8>),
}

impl Caller {
    /// The caller of a request that has passed its check.
    pub(crate) fn of(request: &HttpRequest) -> Option<Caller> {
        request.extensions().get().cloned()
    }

    fn may(&self, right: Right, users: &Users) -> bool {
        let user = match self {
            Caller::Anonymous => users.get(DEFAULT).filter(|user| user.is_open()),
            Caller::User(name, password) => users.get(name).filter(|user| user.knows(password)),
        };
        user.is_some_and(|user| right.is_granted(user))
    }

    fn mark(self, request: &ServiceRequest, users: &Users) {
        if !self.may(Right::Users, users) {
            request.extensions_mut().insert(HidesUsers);
        }
        request.extensions_mut().insert(self);
    }
}

/// Marks the request of a user who may not see the hashes of passwords.
struct HidesUsers;

pub(crate) fn hides_users(request: &HttpRequest) -> bool {
    request.extensions().contains::<HidesUsers>()
}

/// Whether a request has come through the client port.
pub(crate) fn has(request: &ServiceRequest) -> bool {
    request.conn_data::<Login>().is_some()
}

/// Like [`has`], for a request that has passed [`check`].
pub(crate) fn is_logged_in(request: &HttpRequest) -> bool {
    request.conn_data::<Login>().is_some()
}

/// Enforces DASHBOARD-10.
pub(crate) async fn check(
    request: &ServiceRequest,
    port: Option<&ClientPort>,
    names: &[String],
) -> Result<(), Refusal> {
    // The router decodes the path, so the rights must follow that form.
    let path = request.match_info().as_str();
    if access::is_health(path) {
        return Ok(());
    }

    let port = port.ok_or(unavailable("no client port"))?;
    let known = port.users.ask().await.map_err(|why| unavailable(format!("the gateway {why}")))?;
    let given = request.headers().get("authorization").and_then(|value| value.to_str().ok());
    let (name, password) = given.and_then(access::basic).unwrap_or_default();
    let name = if name.is_empty() { Bytes::from_static(DEFAULT) } else { name.into() };
    let user = known.users.get(&name).filter(|user| user.knows(&password)).ok_or_else(|| {
        let text =
            "this needs a user and password of the store; the commands of quorate read QUORATE_URL";
        Refusal::new(StatusCode::UNAUTHORIZED, text)
    })?;
    if user.is_open() {
        // No secret shows that the request is a person's own, and not that of a web page.
        access::check_host(request, names)?;
        if name == DEFAULT && known.is_protected && !access::is_local(request) {
            let text =
                "this cluster has no password yet: run `quorate password` on a node's machine";
            return Err(forbidden(text));
        }
    }
    let right = Right::of(request.method(), path);
    if !right.is_granted(user) {
        let keys = match right {
            Right::Dump | Right::Monitor | Right::Shards => " on all keys",
            Right::Authority => " and CONFIG SET",
            _ => "",
        };
        let text = format!("this needs the right to run {}{keys}", right.command().join(" "));
        return Err(forbidden(text));
    }
    if !known.is_fresh && right != Right::Info {
        return Err(unavailable(NO_MAJORITY));
    }
    let is_anonymous = name == DEFAULT && user.is_open();
    let caller =
        if is_anonymous { Caller::Anonymous } else { Caller::User(name.clone(), password) };
    caller.mark(request, &known.users);
    request.conn_data::<Login>().inspect(|login| _ = login.0.replace(Some(name)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_route_needs_the_right_of_a_similar_command() {
        let routes = [
            (Method::GET, "/metrics"),
            (Method::GET, "/debug/placement"),
            (Method::GET, "/debug/v1/trace"),
            (Method::HEAD, "/debug/backup"),
            (Method::POST, "/debug/checkpoint"),
        ];
        for (rules, granted) in [
            ("+@all ~*", [true; 5]),
            ("+@all -@dangerous ~shop:*", [false, false, false, false, false]),
            ("+info", [true, false, false, false, false]),
            ("+info +shards|status +monitor ~shop:*", [true, false, false, false, false]),
            ("+info +shards|status +monitor %R~*", [true, true, true, false, false]),
            ("+dump %R~*", [false, false, false, true, false]),
            ("+dump %W~* ~?", [false; 5]),
        ] {
            let (mut users, name) = (Users::default(), Bytes::from("u"));
            let rules: Vec<Bytes> = rules.split(' ').map(Bytes::from).collect();
            users.set(&name, &rules).unwrap();
            let user = users.get(&name).unwrap();
            let found = routes.each_ref().map(|(how, path)| Right::of(how, path).is_granted(user));
            assert_eq!(found, granted, "{rules:?}");
        }
    }
}
