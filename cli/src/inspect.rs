//! Requests to the routes under `/debug/v1`.

use quorate_dashboard::Answers;
use serde::de::DeserializeOwned;

use crate::exit::Failure;
use crate::http;

/// Calls `ask` with each URL until it succeeds. If all fail, returns the first error.
pub(crate) fn first<T, E>(
    urls: &[String],
    mut ask: impl FnMut(&str) -> Result<T, E>,
) -> Result<T, E> {
    let mut errors = vec![];
    let found = urls.iter().find_map(|url| ask(url).map_err(|error| errors.push(error)).ok());
    found.ok_or_else(|| errors.into_iter().next().expect("`discovery::urls` returns at least one"))
}

fn request<T: DeserializeOwned>(method: &str, url: &str, path: &str) -> Result<T, Failure> {
    let answer =
        http::request(method, url, &format!("/debug/v1/{path}")).map_err(Failure::unreachable)?;
    if (200..300).contains(&answer.status) {
        return serde_json::from_str(&answer.body).map_err(|error| {
            Failure::unreachable(format!("{url} has sent no valid answer: {error}"))
        });
    }
    Err(Failure::refused(format!("{url}: {}", answer.reason())))
}

/// Fetches the answers of all nodes through one node.
pub(crate) fn get<T: DeserializeOwned>(url: &str, path: &str) -> Result<Answers<T>, Failure> {
    request("GET", url, path)
}

/// Injects a fault, such as `kill?node=2`.
pub(crate) fn inject(url: &str, fault: &str) -> Result<(), Failure> {
    request::<serde_json::Value>("POST", url, &format!("faults/{fault}")).map(|_| ())
}

/// Formats a time in microseconds.
pub(crate) fn time(us: u64) -> String {
    match us {
        ..1000 => format!("{us} µs"),
        1000..1_000_000 => format!("{:.1} ms", us as f64 / 1e3),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}
