//! JSON responses and error responses.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use actix_web::{
    HttpResponse, ResponseError,
    body::{BodySize, MessageBody},
    http::{StatusCode, header},
    web::Bytes,
};
use derive_more::Display;
use serde::Serialize;

pub(crate) type Answer = Result<HttpResponse, Refusal>;

/// An error response: what went wrong, and what to do next.
#[derive(Debug, Display)]
#[display("{text}")]
pub(crate) struct Refusal {
    status: StatusCode,
    text: String,
    /// What helps further, such as the valid alternatives, with its JSON key.
    detail: Option<(&'static str, serde_json::Value)>,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Refusal { status, text: text.into(), detail: None }
    }

    /// Adds a detail under `key`.
    pub(crate) fn with(self, key: &'static str, detail: impl Into<serde_json::Value>) -> Self {
        Refusal { detail: Some((key, detail.into())), ..self }
    }
}

pub(crate) fn bad(text: impl Into<String>) -> Refusal {
    Refusal::new(StatusCode::BAD_REQUEST, text)
}

pub(crate) fn forbidden(text: impl Into<String>) -> Refusal {
    Refusal::new(StatusCode::FORBIDDEN, text)
}

pub(crate) fn unavailable(text: impl Into<String>) -> Refusal {
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text)
}

impl ResponseError for Refusal {
    fn status_code(&self) -> StatusCode {
        self.status
    }

    fn error_response(&self) -> HttpResponse {
        let mut body = serde_json::json!({ "error": self.text });
        if let Some((key, detail)) = &self.detail {
            body[*key] = detail.clone();
        }
        let mut response = HttpResponse::build(self.status);
        if [StatusCode::REQUEST_TIMEOUT, StatusCode::PAYLOAD_TOO_LARGE].contains(&self.status) {
            // Do not wait for the rest of the request.
            response.force_close();
        }
        if self.status == StatusCode::UNAUTHORIZED {
            // This header makes a browser prompt for the token.
            response.insert_header((header::WWW_AUTHENTICATE, "Basic realm=\"quorate\""));
        }
        response.json(body)
    }
}

/// A 200 response with a JSON body.
pub(crate) fn json(body: impl Serialize) -> HttpResponse {
    HttpResponse::Ok().json(body)
}

type Polled = Poll<Option<io::Result<Bytes>>>;

/// A body of unknown length, which asks `poll` for each part. An error aborts the connection.
pub(crate) fn streamed(poll: impl FnMut(&mut Context<'_>) -> Polled + Unpin) -> impl MessageBody {
    Streamed(poll)
}

struct Streamed<F>(F);

impl<F: FnMut(&mut Context<'_>) -> Polled + Unpin> MessageBody for Streamed<F> {
    type Error = io::Error;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        (self.get_mut().0)(cx)
    }
}
