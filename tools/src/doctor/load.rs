//! Reports what limits a node whose clients wait.

use super::finding::Finding;

/// What a node's INFO says about its waiting clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LoadFacts {
    limit: String,
    waited_s: u64,
    crowds: Vec<String>,
}

impl LoadFacts {
    /// Returns `None` if no client waits. `field` looks up a field of INFO.
    pub(super) fn of<'a>(field: impl Fn(&str) -> Option<&'a str>) -> Option<LoadFacts> {
        let crowd = |number| {
            let parts = field(&format!("quorate_crowd{number}:"))?.split(',');
            let values = parts.filter_map(|part| Some(part.split_once('=')?.1));
            let [client, command, waiting] = Vec::from_iter(values).try_into().ok()?;
            Some(format!("{waiting} of {client} with {command}"))
        };
        Some(LoadFacts {
            limit: field("quorate_limited_by:").filter(|limit| *limit != "none")?.into(),
            waited_s: field("quorate_waited_usec:")?.parse::<u64>().ok()? / 1_000_000,
            crowds: (0..).map_while(crowd).collect(),
        })
    }

    pub(super) fn judge(&self, node: u32) -> Finding {
        let (limit, advice) = match self.limit.as_str() {
            "cpu" => ("its CPU", "make these commands cheaper, or add nodes and groups"),
            "disk" => ("its disk", "write less, or give it a faster disk"),
            "memory" => ("its memory", "ask for less at a time, or give it more"),
            "hot-key" => ("a hot key", "spread these commands over more keys"),
            _ => ("another replica", "look at the other nodes, and at the network"),
        };
        let (crowds, waited_s) = (self.crowds.join(", "), self.waited_s);
        let text = format!(
            "n{node} is limited by {limit}, and clients wait: {crowds}; all waits add up to {waited_s} s"
        );
        Finding::look("load", text, advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_names_the_limit_and_the_waiting_clients() {
        let of =
            |info: &str| LoadFacts::of(|name| info.lines().find_map(|it| it.strip_prefix(name)));
        assert_eq!(of("quorate_limited_by:none\nquorate_waited_usec:7"), None);
        let info = "quorate_limited_by:disk\nquorate_waited_usec:7000000\n\
            quorate_crowd0:client=worker,command=set,waiting=90\n\
            quorate_crowd1:client=[::1],command=get,waiting=2";
        let text = "n2 is limited by its disk, and clients wait: 90 of worker with set, \
            2 of [::1] with get; all waits add up to 7 s";
        assert_eq!(of(info).unwrap().judge(2).text, text);
    }
}
