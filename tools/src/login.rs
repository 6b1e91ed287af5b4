//! The user and password with which commands log in.

use std::io;
use std::os::unix::ffi::OsStringExt;

use quorate_client::{DirectConnection, ErrorCode, Value};

use crate::remote::RequestError;

/// The environment variables that hold the credentials.
pub(crate) const USER: &str = "QUORATE_USER";
pub(crate) const PASSWORD: &str = "QUORATE_PASSWORD";

/// The error for a missing password.
pub(crate) const NEEDED: &str = "NOAUTH the cluster has passwords: set QUORATE_PASSWORD, and QUORATE_USER if you are not the user default";

/// Logs in on a new connection to `node`, if a password is set. The outer error means that no reply
/// arrived. The inner error means that the node rejected the login.
pub(crate) async fn log_in(
    connection: &mut DirectConnection,
    node: &str,
) -> io::Result<Result<(), RequestError>> {
    let variable =
        |name| std::env::var_os(name).filter(|text| !text.is_empty()).map(OsStringExt::into_vec);
    let Some(password) = variable(PASSWORD) else { return Ok(Ok(())) };
    Ok(match connection.log_in(variable(USER).as_deref(), &password).await? {
        Value::Bytes(_) => Ok(()),
        Value::Error(text) if ErrorCode::of(&text) == ErrorCode::NoPasswordSet => Ok(()),
        Value::Error(text) => Err(RequestError::Login(node.into(), text)),
        other => Err(RequestError::Unexpected(node.into(), other, "AUTH")),
    })
}
