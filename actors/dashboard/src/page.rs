//! The web page's files, embedded in the binary.

use actix_web::{HttpResponse, web};

use crate::endpoints::get_resource;

/// What the page shows.
#[derive(Clone, Copy)]
pub(crate) enum Mode {
    /// The running cluster.
    Live,
    /// A saved trace.
    Replay,
}

/// Lists the path and content of each file.
macro_rules! files {
    ($($name:literal)+) => { [$((concat!("/", $name), include_str!(concat!("page/", $name)))),+] };
}

const FILES: [(&str, &str); 25] = files!(
    "icon.svg" "page.css" "colours.css" "diagram.css" "page.js" "live.js" "replay.js" "dom.js" "words.js"
    "overview.js" "service.js" "nodes.js" "past.js" "chart.js" "map.js" "faults.js" "mailboxes.js" "logs.js"
    "placement.js" "archive.js" "cold.js" "bottleneck.js" "writes.js" "causes.js" "diagram.js"
);

pub(crate) fn configure(app: &mut web::ServiceConfig, mode: Mode) {
    let mode = match mode {
        Mode::Live => "live",
        Mode::Replay => "replay",
    };
    let index = move || async move {
        let page = include_str!("page/index.html").replace("{mode}", mode);
        HttpResponse::Ok().content_type("text/html; charset=utf-8").body(page)
    };
    app.service(get_resource("/", index));
    for (path, text) in FILES {
        let kind = match path.rsplit('.').next() {
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            _ => "image/svg+xml",
        };
        app.service(get_resource(path, move || async move {
            HttpResponse::Ok().content_type(kind).body(text)
        }));
    }
}
