//! The user and password with which commands log in.

use std::io;
use std::os::unix::ffi::OsStringExt;

use quorate_client::{DirectConnection, ErrorCode, Value};

use crate::encryption;
use crate::node_url::NodeUrl;
use crate::remote::RequestError;

/// The environment variables that hold the credentials.
const USER: &str = "QUORATE_USER";
const PASSWORD: &str = "QUORATE_PASSWORD";

/// The error for a missing password.
pub(crate) const NEEDED: &str = "NOAUTH the cluster has passwords: set QUORATE_PASSWORD, and QUORATE_USER if you are not the user default; or set QUORATE_URL";

/// Returns the user and password of the environment. An empty user is the default one.
pub fn of_environment() -> Option<(Vec<u8>, Vec<u8>)> {
    let variable =
        |name| std::env::var_os(name).filter(|text| !text.is_empty()).map(OsStringExt::into_vec);
    Some((variable(USER).unwrap_or_default(), variable(PASSWORD)?))
}

/// Returns the login of this process: that of its URL, or else that of the environment.
pub fn current() -> Option<(Vec<u8>, Vec<u8>)> {
    NodeUrl::current().and_then(|url| url.login.clone()).or_else(of_environment)
}

/// Says where the login has come from.
pub(crate) fn source() -> String {
    match current() == of_environment() {
        true => format!("{USER} and {PASSWORD}"),
        false => "the login of the URL".into(),
    }
}

/// Logs in on a new connection to `node`, if a password is set. The outer error means that no reply
/// arrived. The inner error means that the node rejected the login.
pub(crate) async fn log_in(
    connection: &mut DirectConnection,
    node: &str,
) -> io::Result<Result<(), RequestError>> {
    let Some((user, password)) = current() else { return Ok(Ok(())) };
    if let Err(error) = encryption::check_private(node) {
        return Ok(Err(error.into()));
    }
    Ok(match connection.log_in(Some(&user[..]).filter(|it| !it.is_empty()), &password).await? {
        Value::Bytes(_) => Ok(()),
        Value::Error(text) if ErrorCode::of(&text) == ErrorCode::NoPasswordSet => Ok(()),
        Value::Error(text) => Err(RequestError::Login(node.into(), text)),
        other => Err(RequestError::Unexpected(node.into(), other, "AUTH")),
    })
}
