//! Who may use the debug port (DASHBOARD-11). Loopback is no credential, since every user of the machine reaches it.

use std::path::PathBuf;

use actix_web::{
    dev::ServiceRequest,
    http::{StatusCode, header},
};

use crate::{
    access,
    answer::{Refusal, forbidden},
    client_port::{self, Anonymous, ClientPort},
    state::AppState,
};

/// Beside the health checks, monitoring needs these. They show no key and no secret.
const MONITORING: [&str; 3] = ["/metrics", "/debug/v1/health", "/debug/v1/may-stop"];

/// A secret that only the node's own user can read. It works without a majority.
#[derive(Clone)]
pub struct LocalToken {
    /// The secret.
    pub token: String,
    /// The absolute path of the file that has it.
    pub file: PathBuf,
}

/// Enforces DASHBOARD-6, DASHBOARD-7 and DASHBOARD-11.
pub(crate) async fn check(request: &ServiceRequest, state: &AppState) -> Result<(), Refusal> {
    let (configured, local) = (state.sources.token.as_deref(), state.sources.local_token.as_ref());
    access::check(request, &state.sources.names, configured)?;
    // The router decodes the path, so the rules must follow that form.
    let path = request.match_info().as_str();
    let shown = request.headers().get(header::AUTHORIZATION).and_then(|it| it.to_str().ok());
    let mut tokens = configured.into_iter().chain(local.map(|it| it.token.as_str()));
    let has_token = shown.is_some_and(|shown| tokens.any(|token| access::has_token(token, shown)));
    match &state.client_port {
        Some(port) if !has_token && !access::is_health(path) && !MONITORING.contains(&path) => {
            check_user(request, port, state).await
        }
        _ => Ok(()),
    }
}

/// Lets a request do what its user could do by commands.
async fn check_user(
    request: &ServiceRequest,
    port: &ClientPort,
    state: &AppState,
) -> Result<(), Refusal> {
    let shown = request.headers().get(header::AUTHORIZATION).and_then(|it| it.to_str().ok());
    let refusal = match port.judge_anonymous(request).await? {
        Anonymous::Admitted => return Ok(()),
        Anonymous::NeedsLogin if shown.and_then(access::basic).is_some() => {
            return client_port::check(request, Some(port), &state.sources.names).await;
        }
        Anonymous::NeedsLogin => Refusal::new(
            StatusCode::UNAUTHORIZED,
            "this needs a user and password of the store, or the file `debug-token` of the node's data directory. Run \
             quorate as the node's user, or give it the login and --node instead of --debug or --dir",
        ),
        Anonymous::Unconfirmed => forbidden(
            "this node has reached no majority since its start, so it cannot tell whether the store has a password. Send \
             the file `debug-token` of its data directory, or run quorate as the node's user",
        ),
    };
    Err(match &state.sources.local_token {
        Some(local) => refusal.with("token_file", local.file.to_string_lossy()),
        None => refusal,
    })
}
