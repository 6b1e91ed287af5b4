//! Serves the page for a saved trace, without a node.

use std::{io, net::TcpListener};

use actix_web::{
    App, Error, HttpResponse, HttpServer,
    body::MessageBody,
    dev::{ServiceRequest, ServiceResponse},
    middleware::{Next, from_fn},
};
use bytes::Bytes;

use crate::{access, endpoints::get_resource, page, server::headers};

/// Serves a trace file's content until the process gets SIGINT or SIGTERM.
///
/// # Errors
/// The socket cannot be used.
pub fn serve_replay(listener: TcpListener, trace: Bytes) -> io::Result<()> {
    let app = move || {
        let trace = trace.clone();
        let file = move || {
            std::future::ready(
                HttpResponse::Ok().content_type("application/jsonl").body(trace.clone()),
            )
        };
        App::new()
            .configure(|app| page::configure(app, page::Mode::Replay))
            .service(get_resource("/trace.jsonl", file))
            .wrap(from_fn(own_host))
            .wrap(headers())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        HttpServer::new(app).workers(1).shutdown_timeout(0).listen(listener)?.run().await
    })
}

/// DASHBOARD-6.
async fn own_host<B: MessageBody + 'static>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<B>, Error> {
    access::check(&request, &[], None)?;
    next.call(request).await
}
