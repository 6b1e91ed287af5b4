//! The web page's files, embedded in the binary.

use actix_web::{HttpResponse, web};

use crate::routes::get_resource;

/// A file's URL path, content type and content.
struct File(&'static str, &'static str, &'static str);

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

const FILES: [File; 13] = [
    File("/", HTML, include_str!("page/index.html")),
    File("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    File("/page.css", STYLE, include_str!("page/page.css")),
    File("/colours.css", STYLE, include_str!("page/colours.css")),
    File("/page.js", SCRIPT, include_str!("page/page.js")),
    File("/overview.js", SCRIPT, include_str!("page/overview.js")),
    File("/service.js", SCRIPT, include_str!("page/service.js")),
    File("/nodes.js", SCRIPT, include_str!("page/nodes.js")),
    File("/placement.js", SCRIPT, include_str!("page/placement.js")),
    File("/actors.js", SCRIPT, include_str!("page/actors.js")),
    File("/past.js", SCRIPT, include_str!("page/past.js")),
    File("/chart.js", SCRIPT, include_str!("page/chart.js")),
    File("/words.js", SCRIPT, include_str!("page/words.js")),
];

pub(crate) fn configure(app: &mut web::ServiceConfig) {
    for File(path, kind, text) in FILES {
        app.service(get_resource(path, move || async move {
            HttpResponse::Ok().content_type(kind).body(text)
        }));
    }
}
