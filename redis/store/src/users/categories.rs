//! ACL command categories, which rules name with `@`.

/// All categories, in Redis' order.
pub const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Non-admin commands that can disrupt other clients or expose much information.
const DANGEROUS: [&str; 9] =
    ["flushall", "flushdb", "info", "keys", "restore", "role", "sort", "sort_ro", "swapdb"];

/// The properties of a command that ACL rules match on.
#[derive(Clone, Copy, Debug)]
pub struct CommandTraits<'a> {
    /// In lower case; a subcommand as `config|get`.
    pub name: &'a str,
    /// Redis command flags, separated by spaces.
    pub flags: &'a str,
    /// The command group.
    pub group: &'a str,
    /// Whether the command only groups subcommands.
    pub is_container: bool,
}

impl CommandTraits<'_> {
    pub(crate) fn has_flag(&self, flag: &str) -> bool {
        self.flags.split(' ').any(|word| word == flag)
    }

    fn family(&self) -> &str {
        match (self.name.split('|').next().unwrap_or_default(), self.group) {
            ("asking" | "command" | "readonly" | "readwrite" | "wait" | "waitaof", _) => {
                "connection"
            }
            // These commands apply to several collection types.
            ("sort" | "sort_ro", _) => "",
            ("dbsize", _) | (_, "generic") => "keyspace",
            (_, "transactions") => "transaction",
            (_, "sorted-set") => "sortedset",
            (_, group) => group,
        }
    }

    /// Whether it belongs to a category, which is named without the `@`.
    pub fn is_in(&self, category: &str) -> bool {
        if self.is_container {
            return category == "slow" || self.name == "command" && category == "connection";
        }
        let is_admin = self.has_flag("admin") || self.name == "role";
        match category {
            "write" | "fast" | "blocking" | "pubsub" => self.has_flag(category),
            "read" => self.has_flag("readonly") && self.group != "scripting",
            "list" | "set" | "sortedset" if ["sort", "sort_ro"].contains(&self.name) => true,
            "slow" => !self.has_flag("fast"),
            "admin" => is_admin,
            "dangerous" => is_admin || DANGEROUS.contains(&self.name),
            family => self.family() == family,
        }
    }

    /// The categories that it belongs to.
    pub fn categories(self) -> impl Iterator<Item = &'static str> {
        CATEGORIES.into_iter().filter(move |category| self.is_in(category))
    }
}
