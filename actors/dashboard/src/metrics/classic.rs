//! Prometheus' text format 0.0.4, for collectors that ask for it.

use actix_web::{HttpMessage, HttpRequest, http::header::Accept};

/// The content type of [`convert`]'s output.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether a request prefers the classic format to OpenMetrics.
pub(crate) fn is_preferred(request: &HttpRequest) -> bool {
    let ranked = request.get_header::<Accept>().map(|accept| accept.ranked()).unwrap_or_default();
    let mut types = ranked.iter().map(|mime| mime.essence_str());
    types.find(|name| ["text/plain", "application/openmetrics-text"].contains(name))
        == Some("text/plain")
}

/// Converts OpenMetrics text to the classic format. Samples are unchanged. A family takes the full
/// name of its samples, and the type `info` does not exist.
pub(crate) fn convert(open_metrics: &str) -> String {
    let (mut text, mut help) = (String::with_capacity(open_metrics.len()), "");
    for line in open_metrics.lines() {
        let behind = |start| line.strip_prefix(start)?.split_once(' ');
        if let Some((_, words)) = behind("# HELP ") {
            help = words;
        } else if let Some((name, kind)) = behind("# TYPE ") {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
        } else if !line.starts_with('#') {
            text.extend([line, "\n"]);
        }
    }
    text
}
