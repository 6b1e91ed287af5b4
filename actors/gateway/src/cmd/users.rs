//! ACL commands and permission checks.

use bytes::Bytes;
use quorate_kvserver::users::{
    CATEGORIES, DEFAULT, Denied, Problem, User, UserError, Users, joined, sum_of,
};

use super::{
    Action, GatewayCall, absent,
    action::ParseResult,
    channels, error,
    spec::{Call, Spec, Table, is_of},
    store,
};
use crate::{
    NodeInfo, Session, UsersCopy,
    access_log::{AccessLogCall, Denial},
    identity::AuthStatus,
    resp::Value,
};

pub(super) const COMMANDS: &[Spec] = &[Spec::container(
    "acl",
    "server",
    &[
        part("acl|cat", -2, cat)
            .flags("noscript loading stale")
            .says("[category]", "Lists the categories, or the commands of one"),
        part("acl|deluser", -3, store::forward).says("username...", "Removes users"),
        part("acl|dryrun", -4, dryrun)
            .since("7.0.0")
            .says("username command [arg...]", "Checks whether a user may call a command"),
        part("acl|genpass", -2, genpass)
            .flags("noscript loading stale")
            .says("[bits]", "Generates a random password"),
        part("acl|getuser", 3, getuser).says("username", "Returns a user's permissions"),
        Spec::help("acl|help", "server").since("6.0.0"),
        part("acl|list", 2, list).says("", "Lists each user with the rules that recreate it"),
        part("acl|load", 2, no_file)
            .says("", "Always fails: users are stored in the log, not in a file"),
        part("acl|log", -2, log)
            .says("[count|RESET]", "Lists this node's denied requests and failed logins"),
        part("acl|save", 2, no_file)
            .says("", "Always fails: users are stored in the log, not in a file"),
        part("acl|setuser", -3, setuser)
            .says("username [rule...]", "Creates a user or changes its permissions"),
        part("acl|users", 2, names).says("", "Lists the names of the users"),
        part("acl|whoami", 2, whoami)
            .flags("noscript loading stale")
            .says("", "Returns the user of this connection"),
    ],
)
.since("6.0.0")
.says("", "Manages users, passwords and permissions")];

const fn part(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "server", run).flags("admin noscript loading stale").since("6.0.0")
}

/// The error for remote clients while no password is set. The prefix is the same as in Redis.
const PROTECTED: &str = "DENIED this cluster has no password yet, so only clients on its own machines are served. Set one \
                         there with `quorate password`; or write `protected_mode = false` into node.toml if only your \
                         own machines reach this port";

const USERS_UNAVAILABLE: &str = "CLUSTERDOWN no majority of the nodes answers, so this node cannot check users and permissions; \
     the command was not executed";

/// How a forbidden request is handled.
pub(super) enum Rejection {
    /// Send this reply.
    Answer(Value),
    /// Close the connection.
    End,
}

/// Whether the cached users are current. `None` means that the store must be queried.
fn is_certain(session: &Session, node: &NodeInfo, is_about_node: bool) -> Option<bool> {
    match node.access.users_copy() {
        UsersCopy::Fresh => Some(true),
        UsersCopy::Lost if is_about_node => Some(false),
        _ if node.topology.first_answering().is_none() => Some(false),
        _ => session.asked_users,
    }
}

/// Whether a command concerns only the node and its connections. Such a command runs even while the
/// users are unknown, because an operator needs it to repair a cluster. MULTI is included: if it
/// were refused, the commands after it would run one by one.
fn is_about_node(spec: &Spec) -> bool {
    let others = ["command", "discard", "info", "multi", "role", "sentinel", "time"];
    ["cluster", "connection"].contains(&spec.group) || others.iter().any(|name| is_of(spec, name))
}

/// Returns the action to take before a request's permissions can be checked, if any.
pub(super) fn before(
    spec: &Spec,
    args: &[Bytes],
    session: &Session,
    node: &NodeInfo,
) -> Option<ParseResult> {
    if node.access.users_copy() == UsersCopy::Fresh || spec.has_flag("no_auth") {
        return None;
    }
    let is_about_node = is_about_node(spec);
    match is_certain(session, node, is_about_node) {
        None => Some(Ok(Action::AskUsers(args.to_vec()))),
        Some(is_certain) if is_certain || is_about_node => None,
        Some(_) => Some(Err(error::fixed(USERS_UNAVAILABLE))),
    }
}

/// Checks the connection's permissions for a request.
pub(super) fn check(
    spec: &Spec,
    args: &[Bytes],
    session: &mut Session,
    node: &NodeInfo,
) -> Result<(), Rejection> {
    if session.is_denied(node) && !spec.has_flag("no_auth") {
        return Err(Rejection::Answer(error::fixed(PROTECTED)));
    }
    let denied = match session.identity.auth_status(node) {
        AuthStatus::Authenticated(user) if user.is_free() => return Ok(()),
        AuthStatus::Authenticated(user) => match denied_to(user, spec, args) {
            Some(denied) => denied,
            None => return Ok(()),
        },
        AuthStatus::Unknown if spec.has_flag("no_auth") => return Ok(()),
        AuthStatus::Unknown => {
            return Err(Rejection::Answer(error::fixed("NOAUTH Authentication required.")));
        }
        AuthStatus::Removed => return Err(Rejection::End),
    };
    let (reason, object) = match &denied {
        Denied::Command => ("command", Bytes::from_static(spec.name.as_bytes())),
        Denied::Key(key) => ("key", Bytes::copy_from_slice(key)),
        Denied::Channel(channel) => ("channel", channel.clone()),
    };
    session.refused(reason, object);
    Err(Rejection::Answer(match denied {
        Denied::Command => Value::error(format!(
            "NOPERM this user has no permissions to run the '{}' command",
            spec.name
        )),
        Denied::Channel(_) => error::fixed(
            "NOPERM this user has no permissions to access one of the channels used as arguments",
        ),
        Denied::Key(_) if SHOW_ANY_KEY.contains(&spec.name) => Value::error(format!(
            "NOPERM '{}' shows any key, so it needs the right to read all keys (%R~*)",
            spec.name
        )),
        Denied::Key(_) => error::fixed(
            "NOPERM this user has no permissions to access one of the keys used as arguments",
        ),
    }))
}

/// These commands show the keys of other clients, and need the right to read all keys.
const SHOW_ANY_KEY: [&str; 4] = ["acl|log", "monitor", "shards|status", "slowlog|get"];

fn denied_to(user: &User, spec: &Spec, args: &[Bytes]) -> Option<Denied> {
    let traits = spec.traits();
    let uses = spec.keys.map_or(vec![], |keys| keys.uses_in(args));
    let shows_foreign = || SHOW_ANY_KEY.contains(&spec.name) && !user.may_read_all(traits);
    let denied = user.check(traits, args, &uses).err();
    let denied = denied.or_else(|| shows_foreign().then(|| Denied::Key(Bytes::from_static(b"*"))));
    let channels: Vec<&Bytes> = channels::used(spec, args).collect();
    denied.or_else(|| user.denied_channel(traits, args, &channels).cloned().map(Denied::Channel))
}

/// Authenticates the connection. Returns `None` on success, and otherwise the next action. If the
/// credentials do not match the cached users, the request is first retried with the latest users
/// from the store.
pub(super) fn log_in(call: &mut Call<'_>, name: &Bytes, password: &Bytes) -> Option<ParseResult> {
    if is_certain(call.session, call.node, true).is_none() {
        return Some(Ok(Action::AskUsers(call.args.clone())));
    }
    if call.session.log_in(name, password, call.node) {
        return None;
    }
    if call.node.access.refuses_logins() && call.session.asked_users.is_none() {
        return Some(Err(error::fixed("ERR too many logins have failed here: wait for a second")));
    }
    if let Some(first) = ask_first(call) {
        return Some(first);
    }
    call.session.refused_to(name, "auth", Bytes::from_static(b"AUTH"));
    Some(Err(error::fixed("WRONGPASS invalid username-password pair or user is disabled.")))
}

/// Returns the action that fetches the latest users, or an error if that failed. Returns `None`
/// once this request has them.
pub(super) fn ask_first(call: &Call<'_>) -> Option<ParseResult> {
    match call.session.asked_users {
        None => Some(Ok(Action::AskUsers(call.args.clone()))),
        Some(true) => None,
        Some(false) => Some(Err(error::fixed(USERS_UNAVAILABLE))),
    }
}

fn with_latest_users(
    call: &mut Call<'_>,
    answer: impl FnOnce(&Users, &[Bytes]) -> ParseResult,
) -> ParseResult {
    let first = if call.session.knows_users { None } else { ask_first(call) };
    first.unwrap_or_else(|| answer(call.node.access.users(), &call.args))
}

fn list(call: &mut Call<'_>) -> ParseResult {
    with_latest_users(call, |users, _| {
        Ok(Action::Answer(Value::Array(users.lines().map(Value::Bulk).collect())))
    })
}

fn names(call: &mut Call<'_>) -> ParseResult {
    with_latest_users(call, |users, _| {
        Ok(Action::Answer(Value::Array(users.names().cloned().map(Value::Bulk).collect())))
    })
}

fn getuser(call: &mut Call<'_>) -> ParseResult {
    with_latest_users(call, |users, args| {
        Ok(Action::Answer(users.get(&args[2]).map_or(Value::Null, |user| user.description())))
    })
}

fn dryrun(call: &mut Call<'_>) -> ParseResult {
    let table = call.table;
    with_latest_users(call, |users, args| {
        let quoted = |before: &str, text: &[u8], behind: &str| {
            Value::error([before.as_bytes(), text, behind.as_bytes()].concat())
        };
        let user = users.get(&args[2]);
        let user = user.ok_or_else(|| quoted("ERR User '", &args[2], "' not found"))?;
        let args = &args[3..];
        let spec = table.find(args);
        let spec = spec.map_err(|_| quoted("ERR Command '", &args[0], "' not found"))?;
        if !spec.takes(args.len()) {
            return Err(error::wrong_arity(spec.name));
        }
        let text = match denied_to(user, spec, args) {
            None => return Ok(Action::Answer(Value::OK)),
            Some(Denied::Command) => {
                let text =
                    format!("This user has no permissions to run the '{}' command", spec.name);
                text.into_bytes()
            }
            Some(Denied::Key(key)) => {
                [b"This user has no permissions to access the '", &*key, b"' key"].concat()
            }
            Some(Denied::Channel(channel)) => {
                [b"This user has no permissions to access the '", &*channel, b"' channel"].concat()
            }
        };
        Ok(Action::Answer(Value::bulk(text)))
    })
}

fn whoami(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Answer(Value::Bulk(call.session.identity.name())))
}

fn cat(call: &mut Call<'_>) -> ParseResult {
    if call.len() > 3 {
        return Err(error::wrong_subcommand("acl", call.arg(1)));
    }
    if call.len() == 2 {
        return Ok(Action::Answer(Value::Array(CATEGORIES.map(Value::bulk).into())));
    }
    let wanted = String::from_utf8_lossy(call.arg(2)).to_lowercase();
    if !CATEGORIES.contains(&&*wanted) && !absent::CATEGORIES.contains(&&*wanted) {
        return Err(Value::error([b"ERR Unknown category '", call.arg(2), b"'"].concat()));
    }
    let all = call.table.all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let found = all.filter(|spec| spec.subcommands.is_empty() || spec.name == "command");
    let found = found.filter(|spec| spec.traits().is_in(&wanted));
    Ok(Action::Answer(Value::Array(found.map(|spec| Value::bulk(spec.name)).collect())))
}

fn genpass(call: &mut Call<'_>) -> ParseResult {
    let bits = match call.len() {
        2 => 256,
        3 => call.integer(2)?,
        _ => return Err(error::wrong_subcommand("acl", call.arg(1))),
    };
    if !(1..=4096).contains(&bits) {
        return Err(error::fixed(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             4096",
        ));
    }
    Ok(Action::Gateway(GatewayCall::Password { digits: (bits as usize).div_ceil(4) }))
}

fn no_file(_: &mut Call<'_>) -> ParseResult {
    Err(error::fixed(
        "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL \
         SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order \
         to store users in the Redis configuration.",
    ))
}

fn log(call: &mut Call<'_>) -> ParseResult {
    let call = match call.len() {
        2 => AccessLogCall::Get(10),
        3 if call.is(2, "RESET") => AccessLogCall::Reset,
        3 => AccessLogCall::Get(usize::try_from(call.integer(2)?).unwrap_or(0)),
        _ => return Err(error::wrong_subcommand("acl", call.arg(1))),
    };
    Ok(Action::Gateway(GatewayCall::AccessLog(call)))
}

/// Whether the commands and categories in a rule exist.
fn is_known(table: &Table, rule: &Bytes) -> bool {
    let rule = String::from_utf8_lossy(rule).to_lowercase();
    let Some(name) = rule.strip_prefix(['+', '-']) else { return true };
    if let Some(category) = name.strip_prefix('@') {
        return category == "all"
            || CATEGORIES.contains(&category)
            || absent::CATEGORIES.contains(&category);
    }
    if name.matches('|').count() > 1 {
        return false;
    }
    if absent::reason(name.as_bytes()).is_some() {
        return true;
    }
    let (command, part) =
        name.split_once('|').map_or((name, None), |(name, part)| (name, Some(part)));
    match (table.command(command.as_bytes()), part) {
        (None, _) => false,
        (Some(_), None) => true,
        // A rule can allow a specific first argument, but cannot deny one.
        (Some(spec), Some(_)) if spec.subcommands.is_empty() => rule.starts_with('+'),
        (Some(spec), Some(part)) => spec.subcommand(part.as_bytes()).is_some(),
    }
}

/// Executes ACL SETUSER. Passwords are hashed before they enter the log.
fn setuser(call: &mut Call<'_>) -> ParseResult {
    let rules = joined(&call.args[3..]).map_err(|open| {
        let text = b"ERR Unmatched parenthesis in acl selector starting at '";
        Value::error([&text[..], &open, b"'."].concat())
    })?;
    for rule in &rules {
        let inner = rule.strip_prefix(b"(").and_then(|rule| rule.strip_suffix(b")"));
        let mut parts = inner.unwrap_or(rule).split(|byte| inner.is_some() && *byte == b' ');
        if !parts.all(|part| is_known(call.table, &Bytes::copy_from_slice(part))) {
            let error = UserError::Rule(rule.clone(), Problem::NoCommand);
            return Err(Value::error(format!("ERR {error}")));
        }
    }
    let summed = |rule: Bytes| match rule.first() {
        Some(b'>') => format!("#{}", sum_of(&rule[1..])).into(),
        Some(b'<') => format!("!{}", sum_of(&rule[1..])).into(),
        _ => rule,
    };
    call.args.truncate(3);
    call.args.extend(rules.into_iter().filter_map(without_all_databases).map(summed));
    store::forward(call)
}

/// Drops Valkey's `alldbs`, since every user has all databases.
fn without_all_databases(rule: Bytes) -> Option<Bytes> {
    let is_other = |rule: &&[u8]| !rule.eq_ignore_ascii_case(b"alldbs");
    let Some(inner) = rule.strip_prefix(b"(").and_then(|rule| rule.strip_suffix(b")")) else {
        return is_other(&&rule[..]).then_some(rule);
    };
    let rules: Vec<&[u8]> = inner.split(|byte| *byte == b' ').filter(is_other).collect();
    Some([b"(", &rules.join(&b' ')[..], b")"].concat().into())
}

/// CONFIG SET requirepass: the password of the default user.
pub(super) fn set_default_password(call: &mut Call<'_>, password: &[u8]) -> ParseResult {
    let rules = match password {
        b"" => vec![Bytes::from_static(b"nopass")],
        password => vec!["resetpass".into(), format!("#{}", sum_of(password)).into()],
    };
    let start =
        ["acl", "setuser"].map(Bytes::from).into_iter().chain([Bytes::from_static(DEFAULT)]);
    call.args = start.chain(rules).collect();
    store::forward(call)
}

impl Session {
    /// Records a denial for ACL LOG.
    fn refused(&mut self, reason: &'static str, object: Bytes) {
        let user = self.identity.name();
        self.refused_to(&user, reason, object);
    }

    fn refused_to(&mut self, user: &Bytes, reason: &'static str, object: Bytes) {
        let context = if self.transaction.is_some() { "multi" } else { "toplevel" };
        let user = Bytes::copy_from_slice(user);
        self.outbox.refused.push(Denial { reason, context, object, user });
    }
}
