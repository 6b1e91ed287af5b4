//! The list of endpoints, and the error responses for unknown paths.

use actix_web::{FromRequest, Handler, HttpRequest, Resource, Responder, http::StatusCode, web};

use crate::answer::{Answer, Refusal};

const ENDPOINTS: [&str; 18] = [
    "GET /",
    "GET /debug/cluster",
    "GET /debug/actors",
    "GET /debug/actors/{name}",
    "GET /debug/actors/{name}/mailbox",
    "POST /debug/actors/{name}/crash?mode=now|before|after",
    "GET /debug/status",
    "GET /debug/placement",
    "POST /debug/placement?paused=true|false",
    "POST /debug/checkpoint",
    "GET /debug/backup?group=1",
    "GET /debug/archive",
    "GET /debug/faults",
    "POST /debug/faults",
    "POST /debug/disk?full=true|false",
    "GET /metrics",
    "GET /healthz",
    "GET /readyz",
];

const V1_ENDPOINTS: [&str; 9] = [
    "GET /debug/v1/nodes",
    "GET /debug/v1/mailboxes?node=&actor=&last=8",
    "GET /debug/v1/groups?node=&group=",
    "GET /debug/v1/trace?node=&group=&role=&kind=&rate=1000",
    "GET /debug/v1/health",
    "GET /debug/v1/may-stop?node=",
    "POST /debug/v1/faults/{crash|stall}?actor=&ms=5000",
    "POST /debug/v1/faults/{freeze|kill|wipe}?node=&ms=5000",
    "POST /debug/v1/faults/{cut|heal}?node=&to=",
];

/// A resource for GET and HEAD. Other methods get an error with an explanation.
pub(crate) fn get_resource<F, Args>(path: &str, handler: F) -> Resource
where
    F: Handler<Args> + Clone,
    Args: FromRequest + 'static,
    F::Output: Responder + 'static,
{
    web::resource(path)
        .route(web::get().to(handler.clone()))
        .route(web::head().to(handler))
        .default_service(web::to(async |request| Answer::Err(wrong_method(&request))))
}

pub(crate) fn wrong_method(request: &HttpRequest) -> Refusal {
    let text = format!("{} {} is not supported; see `endpoints`", request.method(), request.path());
    Refusal::new(StatusCode::METHOD_NOT_ALLOWED, text).with("endpoints", endpoints())
}

pub(crate) fn unknown_path(request: &HttpRequest) -> Refusal {
    let text = format!("no endpoint at {}; see `endpoints`", request.path());
    Refusal::new(StatusCode::NOT_FOUND, text).with("endpoints", endpoints())
}

fn endpoints() -> Vec<String> {
    ENDPOINTS.iter().chain(&V1_ENDPOINTS).map(ToString::to_string).collect()
}
