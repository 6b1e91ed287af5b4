//! Parses the replies in which a Redis server or a Sentinel describes itself.

use std::collections::BTreeMap;

use quorate_client::Value;

use super::{
    error::{Fatal, Stop},
    replies::{array, text},
};
use crate::remote::{Client, encoded};

/// The named fields of a reply.
#[derive(Default)]
pub(super) struct Info(BTreeMap<String, String>);

impl Info {
    /// Parses a reply to INFO.
    pub(super) fn of(reply: &Value) -> Info {
        let text = text(reply);
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Info(fields.map(|(name, value)| (name.into(), value.into())).collect())
    }

    /// Parses an array in which names and values alternate.
    pub(super) fn of_pairs(reply: &Value) -> Info {
        Info(
            array(reply)
                .as_chunks::<2>()
                .0
                .iter()
                .map(|pair| (text(&pair[0]), text(&pair[1])))
                .collect(),
        )
    }

    pub(super) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }

    /// The major and the minor number of a version.
    pub(super) fn version(&self, name: &str) -> [u32; 2] {
        let mut numbers = self.get(name).split('.').flat_map(str::parse);
        [(); 2].map(|()| numbers.next().unwrap_or(0))
    }

    pub(super) fn number(&self, name: &str) -> Result<u64, Stop> {
        self.get(name).parse().map_err(|_| Fatal::InfoLacks(name.into()).into())
    }

    /// Joins two fields to an address.
    pub(super) fn address(&self, host: &str, port: &str) -> String {
        address(self.get(host), self.get(port))
    }

    pub(super) fn is_master(&self) -> bool {
        self.get("role") == "master"
    }

    pub(super) fn is_sentinel(&self) -> bool {
        self.0.contains_key("sentinel_masters")
    }

    /// Whether the server waits for its replicas before it exits.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.0.contains_key("shutdown_in_milliseconds")
    }

    /// The addresses of the connected replicas. Tools such as the import have no port, and are left out.
    pub(super) fn replicas(&self) -> impl Iterator<Item = String> {
        let lines = (0..).map_while(|number| self.0.get(&format!("slave{number}")));
        lines.filter_map(|line| {
            let field = |name| line.split(',').find_map(|field| field.strip_prefix(name));
            Some(address(field("ip=")?, field("port=").filter(|port| *port != "0")?))
        })
    }
}

pub(super) fn address(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Sends a command. An error reply is a failure.
pub(super) fn ask(client: &mut Client, args: &[&[u8]]) -> Result<Value, Stop> {
    match client.ask_all(&encoded(args), 1)?.remove(0) {
        Value::Error(error) => Err(Stop::of_reply(client.address(), &error)),
        reply => Ok(reply),
    }
}

pub(super) fn info(client: &mut Client, section: &str) -> Result<Info, Stop> {
    ask(client, &[b"INFO", section.as_bytes()]).map(|reply| Info::of(&reply))
}
