//! The user and password with which commands log in.

use std::io;
use std::os::unix::ffi::OsStringExt;

use quorate_client::{DirectConnection, ErrorCode, Value};

/// The environment variables that hold the credentials.
const USER: &str = "QUORATE_USER";
const PASSWORD: &str = "QUORATE_PASSWORD";

/// The error for a missing password.
pub(crate) const NEEDED: &str = "NOAUTH the cluster has passwords: set QUORATE_PASSWORD, and QUORATE_USER if you are not the user default";

/// Why a login failed.
pub(crate) enum LoginError {
    /// No reply arrived.
    Lost(io::Error),
    /// The node rejected the credentials, or sent an unexpected reply.
    Rejected(String),
}

/// Logs in on a new connection to `node`, if a password is set.
pub(crate) async fn log_in(
    connection: &mut DirectConnection,
    node: &str,
) -> Result<(), LoginError> {
    let variable =
        |name| std::env::var_os(name).filter(|text| !text.is_empty()).map(OsStringExt::into_vec);
    let Some(password) = variable(PASSWORD) else { return Ok(()) };
    let reply = connection.log_in(variable(USER).as_deref(), &password).await;
    let why = match reply.map_err(LoginError::Lost)? {
        Value::Bytes(_) => return Ok(()),
        Value::Error(text) if ErrorCode::of(&text) == ErrorCode::NoPasswordSet => return Ok(()),
        Value::Error(text) => format!("{node} rejected {USER} and {PASSWORD}: {text}"),
        other => format!("{node} replied {other:?} to AUTH"),
    };
    Err(LoginError::Rejected(why))
}
