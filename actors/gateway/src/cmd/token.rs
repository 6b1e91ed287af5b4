//! Join tokens. A token is a user who may only add nodes, and whose name has the time at which that right ends.

/// The rules of a token's user, besides its password.
pub const RULES: [&str; 3] = ["reset", "on", "+members|enroll"];

const PREFIX: &str = "join-";

/// Returns the name of a token that expires at this Unix time, in seconds. `id` tells it from others of that time.
pub fn name(expires_s: u64, id: &str) -> String {
    format!("{PREFIX}{expires_s}-{id}")
}

/// Returns the Unix time at which a user's token expires; `None` if the user is no token.
pub fn expiry(user: &[u8]) -> Option<u64> {
    std::str::from_utf8(user).ok()?.strip_prefix(PREFIX)?.split_once('-')?.0.parse().ok()
}
