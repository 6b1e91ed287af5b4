//! The user and password with which commands log in.

use quorate_gateway::resp::Value;

/// The environment variables that hold the credentials.
const USER: &str = "QUORATE_USER";
const PASSWORD: &str = "QUORATE_PASSWORD";

/// The error for a missing password.
pub(crate) const NEEDED: &str = "NOAUTH the cluster has passwords: set QUORATE_PASSWORD, and QUORATE_USER if you are not the user default";

/// Returns the AUTH command to send first on each connection, if a password is set.
pub(crate) fn words() -> Option<Vec<Vec<u8>>> {
    use std::os::unix::ffi::OsStringExt;
    let variable = |name| std::env::var_os(name).filter(|text| !text.is_empty());
    let password = variable(PASSWORD)?.into_vec();
    let user = variable(USER).map(OsStringExt::into_vec);
    Some([b"AUTH".to_vec()].into_iter().chain(user).chain([password]).collect())
}

/// Checks the reply to AUTH.
///
/// # Errors
/// The node rejected the credentials, or sent an unexpected reply.
pub(crate) fn check(node: &str, answer: &Value) -> Result<(), String> {
    match answer {
        Value::Simple(_) => Ok(()),
        // There is no password yet.
        Value::Error(text) if text.starts_with(b"ERR AUTH <password> called without") => Ok(()),
        Value::Error(text) => {
            let text = String::from_utf8_lossy(text);
            Err(format!("{node} rejected {USER} and {PASSWORD}: {text}"))
        }
        other => Err(format!("{node} replied {other:?} to AUTH")),
    }
}
