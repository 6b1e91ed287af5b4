//! Parses error replies, so that no other code has to match on their text.

/// The kind of an error reply. Most variants are named after the reply's first word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorCode<'a> {
    /// The command had no effect, and a retry may succeed. It is `REFUSED` if others of its pipeline may have had one.
    TryAgain,
    /// The group has no majority.
    ClusterDown,
    /// The node is starting.
    Loading,
    /// The server is busy.
    Busy,
    /// Another node serves the key. Holds its address, unless the reply is malformed.
    Moved(Option<&'a str>),
    /// A Redis Cluster is moving the key's slot.
    Ask,
    /// The cluster has not reached the command's feature level.
    FeatureLevel,
    /// The disk (`MISCONF`) or the memory (`OOM`) is full.
    Full,
    /// The connection must log in first.
    NoAuth,
    /// The user may not run the command.
    NoPerm,
    /// The user or the password is wrong.
    WrongPass,
    /// AUTH was sent to a cluster that has no password.
    NoPasswordSet,
    /// The node does not accept this connection.
    Denied,
    /// The command may have taken effect.
    Indeterminate,
    /// The reply to a repeated command is no longer cached.
    Forgotten,
    /// The key has another version.
    Version,
    /// The key is absent.
    NoKey,
    /// The key holds another type.
    WrongType,
    /// The name of a library, function, key or consumer group is taken.
    AlreadyExists,
    /// Any other error.
    Other,
}

impl ErrorCode<'_> {
    /// Parses the text of an error reply.
    pub fn of(error: &str) -> ErrorCode<'_> {
        let (word, rest) = error.split_once(' ').unwrap_or((error, ""));
        match word {
            "TRYAGAIN" | "REFUSED" => ErrorCode::TryAgain,
            "CLUSTERDOWN" => ErrorCode::ClusterDown,
            "LOADING" => ErrorCode::Loading,
            "ASK" => ErrorCode::Ask,
            "BUSY" => ErrorCode::Busy,
            "MOVED" => ErrorCode::Moved(rest.split(' ').nth(1)),
            "MISCONF" | "OOM" => ErrorCode::Full,
            "NOAUTH" => ErrorCode::NoAuth,
            "NOPERM" => ErrorCode::NoPerm,
            "WRONGPASS" => ErrorCode::WrongPass,
            "DENIED" => ErrorCode::Denied,
            "INDETERMINATE" => ErrorCode::Indeterminate,
            "FORGOTTEN" => ErrorCode::Forgotten,
            "VERSION" => ErrorCode::Version,
            "NOKEY" => ErrorCode::NoKey,
            "WRONGTYPE" => ErrorCode::WrongType,
            // These errors share the generic `ERR` prefix.
            "ERR" if rest.starts_with("the command needs feature level") => ErrorCode::FeatureLevel,
            "ERR" if rest.starts_with("AUTH <password> called without") => ErrorCode::NoPasswordSet,
            _ if rest.contains("already exists") => ErrorCode::AlreadyExists,
            _ => ErrorCode::Other,
        }
    }
}
