//! Examines the cluster: reachability, majority and replication lag.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use quorate_client::Value;
use quorate_dashboard::{Ability, Health};
use quorate_node::config::Peer;

use super::certificates::is_distrust;
use super::cold::ColdFacts;
use super::finding::Finding;
use super::load::LoadFacts;
use super::{cures, exposure};
use crate::members::{self, Group, content};
use crate::placement;
use crate::remote::{Client, LinkError, RequestError};
use crate::tcp::connect;
use crate::{clock, http, output};

const NODES: &str = "nodes";
const MAJORITY: &str = "majority";
pub(super) const LAG: &str = "lag";
pub(super) const NO_LAG: &str = "no replica is far behind";
const CONTENT: &str = "content";
const VERSIONS: &str = "versions";
const CLOCKS: &str = "clocks";
const MAXMEMORY: &str = "maxmemory";

/// How long a node may take to answer.
const LIMIT: Duration = Duration::from_secs(2);
/// The maximum lag of a healthy replica under write load, in log entries.
const LAG_MAX: i64 = 10_000;
/// The maximum clock skew, in milliseconds.
const CLOCKS_MS: i64 = 1000;

/// A node's replies to INFO and TIME.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Answer {
    version: String,
    pub(super) process: Option<u32>,
    /// How far the node's clock is ahead of the local clock, in milliseconds.
    ahead_ms: i64,
    /// The node's `maxmemory`, if its data has reached the limit and it cannot evict.
    reached_limit: Option<u64>,
    /// Whether its data fills the memory of a node that has it too.
    is_memory_full: bool,
    replicas_hang: bool,
    cold: Option<ColdFacts>,
    load: Option<LoadFacts>,
    /// The machines whose clients use plaintext, if the node accepts that although nobody has said so.
    plaintext_clients: Option<String>,
}

/// A node as seen from this machine.
#[derive(Debug)]
struct Machine {
    node: u32,
    peer: String,
    /// Whether the node is on this machine.
    is_own: bool,
    /// The result of connecting to the node's peer address.
    reached: io::Result<()>,
    /// Whether its process, or one of its threads, is stopped. Its peers may still count it as reachable.
    hangs: bool,
    answer: Result<Answer, RequestError>,
}

/// Examines the cluster of `nodes`, and the nodes that have joined it. `own` is the node on this machine.
pub(super) fn examine(own: Option<u32>, nodes: &[Peer], health: &Health) -> Vec<Finding> {
    let mut machines = look_at(own, nodes);
    let mut answers =
        nodes.iter().zip(&machines).filter(|(_, machine)| machine.answer.is_ok() && !machine.hangs);
    let groups = answers.find_map(|(peer, _)| members::groups(&peer.resp).ok());
    let groups = groups.unwrap_or_default();
    let mut joined = peers(&groups);
    joined.retain(|peer| nodes.iter().all(|known| known.node != peer.node));
    machines.extend(look_at(own, &joined));
    let mut findings = judge(&machines, &groups, health);
    let mut answers =
        nodes.iter().zip(&machines).filter(|(_, machine)| machine.answer.is_ok() && !machine.hangs);
    let placement = answers.find_map(|(peer, _)| placement::progress(&peer.resp).ok()?);
    let answered =
        nodes.iter().zip(&machines).find(|(_, machine)| machine.answer.is_ok() && !machine.hangs);
    findings.extend(answered.and_then(|(peer, _)| exposure::examine_authority(&peer.resp)));
    let waiting = placement.iter().flat_map(|now| &now.moves).filter(|one| one.waits_for_memory());
    findings.extend(waiting.map(|one| Finding::look(MAXMEMORY, one.what.clone(), one.why.clone())));
    findings
}

fn look_at(own: Option<u32>, nodes: &[Peer]) -> Vec<Machine> {
    let look = |Peer { node, peer, resp, .. }: &Peer| {
        let reached = connect(peer, LIMIT).map(drop);
        let (node, peer, answer) = (*node, peer.clone(), ask(resp));
        let hangs = reached.is_ok()
            && answer.as_ref().map_or_else(
                |_| hangs(resp, b"QUIT\r\n") || hangs(&peer, b"") || has_stuck_actor(resp),
                |it| it.replicas_hang,
            );
        let reached = if hangs {
            Err(io::Error::other("it accepts connections, but hangs"))
        } else {
            reached
        };
        Machine { node, peer, is_own: own == Some(node), reached, hangs, answer }
    };
    std::thread::scope(|scope| {
        let looks: Vec<_> = nodes.iter().map(|node| scope.spawn(move || look(node))).collect();
        looks.into_iter().filter_map(|look| look.join().ok()).collect()
    })
}

/// Whether a port neither answers a last request nor closes. The kernel still accepts connections for a suspended
/// process or thread, and keeps its links open.
fn hangs(address: &str, request: &[u8]) -> bool {
    let Ok(mut stream) = connect(address, LIMIT) else { return false };
    let asked = stream.set_read_timeout(Some(LIMIT)).and_then(|()| stream.write_all(request));
    let asked = asked.and_then(|()| stream.shutdown(std::net::Shutdown::Write));
    let answer = asked.and_then(|()| stream.read(&mut [0]));
    answer.is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

/// Whether a node says that one of its threads is blocked. The threads that serve its ports may still run.
fn has_stuck_actor(client: &str) -> bool {
    let answer = http::request("GET", &http::of_node(client), "/readyz");
    let signs = ["is stuck", "messages waiting"];
    answer.is_ok_and(|answer| signs.iter().any(|sign| answer.reason().contains(sign)))
}

/// The nodes of the cluster to which a node belongs.
pub(super) fn members(client: &str) -> Option<Vec<Peer>> {
    members::groups(client).ok().map(|groups| peers(&groups))
}

/// The members of these groups, excluding nodes that have not joined yet.
pub(super) fn peers(groups: &[Group]) -> Vec<Peer> {
    let mut nodes: Vec<Peer> = vec![];
    for member in groups.iter().flat_map(|group| &group.members).filter(|it| it.role != "expected")
    {
        if let Ok(node) = u32::try_from(member.number)
            && nodes.iter().all(|known| known.node != node)
        {
            nodes.push(Peer {
                node,
                peer: member.peer.clone(),
                resp: member.client.clone(),
                joined: false,
            });
        }
    }
    nodes
}

/// Asks a node for its version and its clock.
pub(super) fn ask(client: &str) -> Result<Answer, RequestError> {
    let mut node = Client::connect(client, LIMIT)?;
    let mut ask = |words: &[&[u8]]| match node.ask(words)? {
        Value::Error(text) => Err(RequestError::Reply(text)),
        answer => Ok(answer),
    };
    let info = match ask(&[b"INFO", b"default"])? {
        Value::Bytes(text) => String::from_utf8_lossy(&text).into_owned(),
        other => return Err(RequestError::Unexpected(client.into(), other, "INFO")),
    };
    let begun = clock::wall_ms();
    let time = ask(&[b"TIME"])?;
    let ended = clock::wall_ms();
    let theirs = match &time {
        Value::Array(parts) => parts.iter().find_map(number),
        _ => None,
    };
    let theirs = theirs.ok_or_else(|| RequestError::Unexpected(client.into(), time, "TIME"))?;
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let figure = |name: &str| field(name).and_then(|figure| figure.parse::<u64>().ok());
    let bytes = |name: &str| figure(name).unwrap_or_default();
    let counted = bytes("maxmemory_used:");
    let is_strict = field("maxmemory_policy:") == Some("noeviction");
    Ok(Answer {
        reached_limit: Some(bytes("maxmemory:"))
            .filter(|limit| is_strict && (1..=counted).contains(limit)),
        is_memory_full: field("quorate_memory_full:") == Some("1"),
        cold: ColdFacts::of(figure),
        load: LoadFacts::of(field),
        plaintext_clients: field("quorate_plaintext_clients:").map(Into::into),
        replicas_hang: field("quorate_replicas_hang:") == Some("1"),
        version: field("quorate_version:").unwrap_or("unknown").into(),
        process: field("process_id:").and_then(|id| id.parse().ok()),
        ahead_ms: ahead_ms(theirs * 1000, begun as i64, ended as i64),
    })
}

fn number(value: &Value) -> Option<i64> {
    match value {
        Value::Bytes(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Returns how far a remote clock is ahead, or 0 if it may be correct. `theirs` is truncated to
/// whole seconds and was read between the local times `begun` and `ended`.
fn ahead_ms(theirs: i64, begun: i64, ended: i64) -> i64 {
    match theirs {
        _ if theirs > ended => theirs - ended,
        _ if theirs + 1000 < begun => theirs + 1000 - begun,
        _ => 0,
    }
}

fn judge(machines: &[Machine], groups: &[Group], health: &Health) -> Vec<Finding> {
    let mut findings = judge_reached(machines, groups);
    // Without the password, joined nodes are known only from the reports.
    let unknown = health.nodes.iter().filter(|one| machines.iter().all(|it| it.node != one.node.0));
    findings.extend(unknown.filter(|one| !one.answers && groups.is_empty()).map(|one| {
        Finding::wrong(
            NODES,
            format!("{} does not answer its peers", one.node),
            cures::EXAMINE_THERE,
        )
    }));
    findings.push(judge_majority(machines, groups, health));
    let plaintext = machines
        .iter()
        .filter_map(|it| Some((it.node, it.answer.as_ref().ok()?.plaintext_clients.as_deref()?)));
    findings.extend(exposure::judge_plaintext(&Vec::from_iter(plaintext)));
    findings.extend(judge_lag(groups));
    findings.extend(judge_content(groups));
    findings.extend(judge_answers(machines));
    findings
}

/// Reports each unreachable peer, except removed nodes, and this machine's node if it hangs.
fn judge_reached(machines: &[Machine], groups: &[Group]) -> Vec<Finding> {
    let members: BTreeSet<i64> =
        groups.iter().flat_map(|group| &group.members).map(|member| member.number).collect();
    let is_member = |node: u32| members.is_empty() || members.contains(&i64::from(node));
    let others = machines.iter().filter(|machine| !machine.is_own && is_member(machine.node));
    let (up, down): (Vec<&Machine>, Vec<&Machine>) =
        others.partition(|machine| machine.reached.is_ok());
    let lost = |machine: &Machine| {
        let Machine { node, peer, reached, .. } = machine;
        let why = reached.as_ref().err().map(ToString::to_string).unwrap_or_default();
        Finding::wrong(
            NODES,
            format!("n{node} does not answer at {peer}: {why}"),
            cures::EXAMINE_THERE,
        )
    };
    let mut findings: Vec<Finding> = down.into_iter().map(lost).collect();
    findings.extend(machines.iter().filter(|it| it.is_own && it.hangs).map(|it| {
        let text = format!("n{} accepts connections, but hangs", it.node);
        Finding::wrong(NODES, text, cures::RESTART)
    }));
    if !up.is_empty() {
        let names: Vec<String> = up.iter().map(|machine| format!("n{}", machine.node)).collect();
        findings.push(Finding::well(NODES, format!("reached from here: {}", names.join(", "))));
    }
    findings
}

fn judge_majority(machines: &[Machine], groups: &[Group], health: &Health) -> Finding {
    let count = |up: &mut dyn Iterator<Item = bool>| {
        up.fold((0, 0), |(up, all), is_up| (up + usize::from(is_up), all + 1))
    };
    let voters = |group: &Group| {
        let voters =
            group.members.iter().filter(|it| it.role != "learner" && it.role != "expected");
        let hangs = |number| machines.iter().any(|it| it.hangs && i64::from(it.node) == number);
        count(&mut voters.map(|member| member.reachable && !hangs(member.number)))
    };
    // The first group has all nodes, unless the store began with `[sharding]` and never ran
    // `quorate shards divide`.
    let (up, all) = match (groups.first(), &health.nodes[..]) {
        (Some(group), _) => voters(group),
        (None, []) => count(&mut machines.iter().map(|machine| machine.reached.is_ok())),
        (None, nodes) => count(&mut nodes.iter().map(|node| node.answers)),
    };
    let stopped = groups.iter().filter(|group| matches!(voters(group), (up, all) if 2 * up <= all));
    let mut stopped: BTreeSet<i64> = stopped.map(|group| group.group).collect();
    let those = |can| {
        health.groups.iter().filter(move |it| it.can == can && (it.has_keys || it.group == 0))
    };
    stopped.extend(those(Ability::Nothing).map(|it| i64::from(it.group)));
    let names: Vec<String> = stopped.iter().map(|group| format!("g{group}")).collect();
    let text = format!("{up} of {all} nodes are up");
    let text = match up * 2 > all {
        true if stopped.is_empty() => match those(Ability::Unknown).next() {
            Some(it) => format!(
                "{text}, and whether g{} serves is unknown: {}",
                it.group,
                it.why.as_deref().unwrap_or_default()
            ),
            None => return Finding::well(MAJORITY, text),
        },
        true => format!("{text}, and too few of {}: their keys are not served", names.join(", ")),
        false => format!("{text}: reads and writes are not answered"),
    };
    Finding::wrong(MAJORITY, text, cures::START_OTHERS)
}

fn judge_content(groups: &[Group]) -> Vec<Finding> {
    let differences = groups.iter().filter_map(content::difference);
    let wrong: Vec<Finding> =
        differences.map(|text| Finding::wrong(CONTENT, text, content::REMEDY)).collect();
    let all =
        groups.iter().flat_map(|group| group.members.iter().map(|it| content::is_same(group, it)));
    let (compared, all) = (all.clone().flatten().count(), all.count());
    if wrong.is_empty() && compared > 0 {
        let text = format!("{compared} of {all} replicas were compared, and hold the same data");
        return vec![Finding::well(CONTENT, text)];
    }
    wrong
}

fn judge_lag(groups: &[Group]) -> Vec<Finding> {
    let mut findings = vec![];
    for (group, member) in
        groups.iter().flat_map(|group| group.members.iter().map(move |it| (group, it)))
    {
        let name = members::name(member);
        if let Some(lag) = members::lag(group, member).filter(|lag| *lag > LAG_MAX) {
            let lag = output::thousands(lag.unsigned_abs());
            findings.push(Finding::look(
                LAG,
                format!("{name} is {lag} entries behind"),
                "it catches up by itself; if it does not, look at its disk and its network",
            ));
        }
        if member.role != "voter" {
            findings.push(Finding::look(
                NODES,
                format!("{name} is not a full member: {}", member.role),
                cures::AWAIT_VOTE,
            ));
        }
    }
    if findings.is_empty() && !groups.is_empty() {
        findings.push(Finding::well(LAG, NO_LAG));
    }
    findings
}

/// Runs the checks that need a reply from the nodes.
fn judge_answers(machines: &[Machine]) -> Vec<Finding> {
    let answers = || machines.iter().filter_map(|it| Some((it.node, it.answer.as_ref().ok()?)));
    let mut findings = vec![];
    // Unreachable nodes are already reported.
    let mut reached = machines.iter().filter(|machine| machine.reached.is_ok());
    if let Some((node, why)) = reached.find_map(|it| Some((it.node, it.answer.as_ref().err()?))) {
        findings.push(match why {
            RequestError::Unreachable(LinkError::Encrypt(_, error))
                if is_distrust(error) && answers().next().is_some() =>
            {
                Finding::wrong(
                    NODES,
                    format!("n{node} has another CA than the other nodes"),
                    cures::COPY_CA,
                )
            }
            _ => Finding::look(
                VERSIONS,
                format!("n{node} does not answer client requests: {why}"),
                "set QUORATE_PASSWORD, and QUORATE_USER if needed, to run more checks",
            ),
        });
    }
    findings.extend(answers().filter_map(|(node, answer)| {
        let limit = output::thousands(answer.reached_limit?);
        Some(Finding::wrong(
            MAXMEMORY,
            format!("n{node} has reached its limit of {limit} bytes: writes that need memory are refused"),
            "delete keys, raise `maxmemory`, or set a `maxmemory-policy` that evicts",
        ))
    }));
    findings.extend(answers().find(|(_, answer)| answer.is_memory_full).map(|_| {
        Finding::wrong(
            MAXMEMORY,
            "the data fills the memory of the smallest node: writes that need memory are refused",
            "delete keys, give the nodes more memory, or set a `maxmemory` that they can hold",
        )
    }));
    findings.extend(answers().filter_map(|(node, answer)| Some(answer.cold?.judge(node))));
    findings.extend(answers().filter_map(|(node, answer)| Some(answer.load.as_ref()?.judge(node))));
    let versions: BTreeSet<&str> = answers().map(|(_, answer)| answer.version.as_str()).collect();
    let shown = versions.iter().copied().collect::<Vec<_>>().join(", ");
    match versions.len() {
        0 => {}
        1 => findings.push(Finding::well(VERSIONS, shown)),
        _ => findings.push(Finding::look(
            VERSIONS,
            format!("they differ: {shown}"),
            "finish the upgrade: see docs/operate/upgrading.md",
        )),
    }
    let wrong: Vec<_> = answers().filter(|(_, answer)| answer.ahead_ms.abs() > CLOCKS_MS).collect();
    findings.extend(wrong.iter().map(|(node, answer)| {
        let (by, way) =
            (answer.ahead_ms.abs() / 1000, if answer.ahead_ms > 0 { "ahead" } else { "behind" });
        Finding::look(
            CLOCKS,
            format!("the clock of n{node} is {by} s {way}, compared with this machine"),
            "synchronise both clocks with chrony or systemd-timesyncd",
        )
    }));
    if wrong.is_empty() && answers().count() > 1 {
        findings.push(Finding::well(CLOCKS, "the nodes' clocks agree"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;
    use crate::members::Member;

    fn machine(node: u32, is_up: bool) -> Machine {
        let answer = Answer {
            version: "1".into(),
            process: None,
            plaintext_clients: None,
            ahead_ms: 0,
            reached_limit: None,
            is_memory_full: false,
            replicas_hang: false,
            cold: None,
            load: None,
        };
        Machine {
            node,
            peer: format!("h{node}:1"),
            is_own: node == 1,
            reached: is_up.then_some(()).ok_or(ErrorKind::ConnectionRefused.into()),
            hangs: false,
            answer: is_up.then_some(answer).ok_or(RequestError::Reply("refused".into())),
        }
    }

    fn group(up: &[bool]) -> Group {
        let member = |(reachable, number): (&bool, i64)| Member {
            checksum: None,
            number,
            generation: 0,
            role: "voter".into(),
            peer: String::new(),
            client: String::new(),
            reachable: *reachable,
            applied: Some(5),
        };
        let members = up.iter().zip(1..).map(member).collect();
        Group { group: 1, leader: 1, node: 1, applied: 5, members }
    }

    fn judge(machines: &[Machine], groups: &[Group]) -> Vec<Finding> {
        super::judge(machines, groups, &Health::default())
    }

    fn of(findings: &[Finding], about: &str) -> Vec<State> {
        findings.iter().filter(|finding| finding.about == about).map(|it| it.state).collect()
    }

    #[test]
    fn doctor_flags_a_missing_majority_with_or_without_group_status() {
        let all = [machine(1, true), machine(2, true), machine(3, true)];
        let findings = judge(&all, &[group(&[true, true, true])]);
        assert!(findings.iter().all(|finding| finding.state == State::Well), "{findings:?}");
        let alone = [machine(1, true), machine(2, false), machine(3, false)];
        for groups in [vec![], vec![group(&[true, false, false])]] {
            let findings = judge(&alone, &groups);
            assert_eq!(of(&findings, MAJORITY), [State::Wrong]);
            assert_eq!(of(&findings, NODES), [State::Wrong, State::Wrong]);
        }
        // The local node is down, but the other two form a majority.
        let without_own = [machine(1, false), machine(2, true), machine(3, true)];
        assert_eq!(of(&judge(&without_own, &[]), MAJORITY), [State::Well]);
        assert_eq!(of(&judge(&without_own, &[]), NODES), [State::Well]);
        // Node 3 was removed, so it is not reported as down.
        let removed = [machine(1, true), machine(2, true), machine(3, false)];
        assert_eq!(of(&judge(&removed, &[group(&[true, true])]), NODES), [State::Well]);
    }

    #[test]
    fn doctor_warns_of_lag_version_mismatch_and_clock_skew() {
        let mut machines = [machine(1, true), machine(2, true)];
        let mut behind = group(&[true, true]);
        behind.members[0].applied = Some(5 + LAG_MAX + 1);
        assert_eq!(of(&judge(&machines, &[behind]), LAG), [State::Look]);
        machines[1].answer = Ok(Answer {
            version: "2".into(),
            process: None,
            plaintext_clients: None,
            ahead_ms: -5000,
            reached_limit: None,
            is_memory_full: false,
            replicas_hang: false,
            cold: None,
            load: None,
        });
        let findings = judge(&machines, &[]);
        assert_eq!(of(&findings, VERSIONS), [State::Look]);
        assert_eq!(of(&findings, CLOCKS), [State::Look]);
        machines[1].answer = Err(RequestError::Reply("NOAUTH".into()));
        assert_eq!(of(&judge(&machines, &[]), VERSIONS), [State::Look, State::Well]);
    }

    #[test]
    fn clock_skew_within_the_measurement_error_counts_as_zero() {
        assert_eq!(ahead_ms(5000, 5100, 5200), 0);
        assert_eq!(ahead_ms(5000, 5990, 6010), 0);
        assert_eq!(ahead_ms(9000, 5100, 5200), 3800);
        assert_eq!(ahead_ms(1000, 5100, 5200), -3100);
    }
}
