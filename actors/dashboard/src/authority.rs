//! `POST /debug/authority`, by which `quorate rotate-ca` reads and replaces a node's CA. Only the client port has it.

use std::{error::Error, sync::Arc};

use actix_web::{HttpRequest, HttpResponse, http::StatusCode, web};
use serde::{Deserialize, Serialize};

use crate::{
    access::own_page,
    answer::{Answer, Refusal, bad, forbidden},
    client_port, routes,
    state::SharedState,
};

/// The content of a node's `ca.crt` and `ca.key`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityFiles {
    /// The CAs that it trusts.
    pub ca: String,
    /// The key of the one with which it issues its certificate.
    pub key: String,
}

/// New files for a node that still has `former_key`.
#[derive(Serialize, Deserialize)]
pub struct AuthorityChange {
    /// The key that the caller has read.
    pub former_key: String,
    /// The new files.
    pub next: AuthorityFiles,
}

/// Makes a change, if there is one, and returns the files.
pub type ChangeAuthority = Arc<
    dyn Fn(Option<AuthorityChange>) -> Result<AuthorityFiles, Box<dyn Error + Send + Sync>>
        + Send
        + Sync,
>;

pub(crate) async fn change(request: HttpRequest, body: web::Payload, state: SharedState) -> Answer {
    own_page(&request)?;
    if !client_port::is_logged_in(&request) {
        let text = "only the client port has this, because it needs a login";
        return Err(forbidden(text));
    }
    let wanted = serde_json::from_slice(&routes::read_body(body).await?);
    let wanted = wanted.map_err(|_| bad("use `quorate rotate-ca`"))?;
    let refused = |text: String| Refusal::new(StatusCode::CONFLICT, text);
    let change =
        state.extras.authority.clone().ok_or_else(|| refused("this node has no [tls]".into()))?;
    let files =
        web::block(move || change(wanted)).await.map_err(|error| refused(error.to_string()))?;
    Ok(HttpResponse::Ok().json(files.map_err(|error| refused(error.to_string()))?))
}
