//! The user and password with which commands log in.

use quorate_gateway::resp::Value;

/// The variables that say so.
const USER: &str = "QUORATE_USER";
const PASSWORD: &str = "QUORATE_PASSWORD";

/// The error for a missing password.
pub(crate) const NEEDED: &str = "NOAUTH the cluster has passwords: set QUORATE_PASSWORD, and QUORATE_USER if you are not the user default";

/// What to say first on each connection, if there is a password.
pub(crate) fn words() -> Option<Vec<Vec<u8>>> {
    use std::os::unix::ffi::OsStringExt;
    let variable = |name| std::env::var_os(name).filter(|text| !text.is_empty());
    let password = variable(PASSWORD)?.into_vec();
    let user = variable(USER).map(OsStringExt::into_vec);
    Some([b"AUTH".to_vec()].into_iter().chain(user).chain([password]).collect())
}

/// Whether the node lets us in.
///
/// # Errors
/// Why not.
pub(crate) fn check(node: &str, answer: &Value) -> Result<(), String> {
    match answer {
        Value::Simple(_) => Ok(()),
        // There is no password yet.
        Value::Error(text) if text.starts_with(b"ERR AUTH <password> called without") => Ok(()),
        Value::Error(text) => {
            let text = String::from_utf8_lossy(text);
            Err(format!("{node} does not take {USER} and {PASSWORD}: {text}"))
        }
        other => Err(format!("{node} has answered {other:?} to AUTH")),
    }
}
