//! Access control for the debug endpoints.

use std::net::IpAddr;

use actix_web::{
    HttpRequest,
    dev::ServiceRequest,
    http::{StatusCode, Version, header},
};
use base64::{Engine, prelude::BASE64_STANDARD};

use crate::answer::{Refusal, forbidden};

/// The health check paths. They reveal only whether the node is serving.
const HEALTH: [&str; 2] = ["/readyz", "/healthz"];

/// A reverse proxy adds at least one of these headers.
const FORWARDING: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// Whether the caller is on this machine. Requests through a local reverse proxy count as remote.
pub(crate) fn is_local(request: &ServiceRequest) -> bool {
    // By default nginx adds no forwarding header, but it uses HTTP/1.0.
    let is_forwarded = request.version() < Version::HTTP_11
        || FORWARDING.iter().any(|name| request.headers().contains_key(*name));
    !is_forwarded && request.peer_addr().is_none_or(|peer| peer.ip().to_canonical().is_loopback())
}

/// Whether `host` is an accepted name of this node. Any site can point its own name at this address
/// (DNS rebinding), and the browser then treats its pages as same-origin.
fn is_own_host(host: &str, names: &[String]) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let name = name.trim_end_matches('.');
    name.eq_ignore_ascii_case("localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || names.iter().any(|known| known.eq_ignore_ascii_case(name))
}

pub(crate) fn is_health(path: &str) -> bool {
    HEALTH.contains(&path)
}

/// The user and password in an `Authorization` header.
pub(crate) fn basic(authorization: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let pair = BASE64_STANDARD.decode(authorization.strip_prefix("Basic ")?).ok()?;
    let mut parts = pair.splitn(2, |byte| *byte == b':').map(<[u8]>::to_vec);
    parts.next().zip(parts.next())
}

/// Whether the header carries the token, as `Bearer` (programs) or as a `Basic` password
/// (browsers). The comparison takes constant time.
pub(crate) fn has_token(token: &str, authorization: &str) -> bool {
    let (scheme, shown) = authorization.split_once(' ').unwrap_or_default();
    let shown = match scheme {
        "Bearer" => shown.as_bytes().to_vec(),
        _ => basic(authorization).unwrap_or_default().1,
    };
    let differs = shown.iter().zip(token.as_bytes()).fold(0, |differs, (a, b)| differs | (a ^ b));
    shown.len() == token.len() && differs == 0
}

/// Enforces DASHBOARD-6 for a node with these names.
pub(crate) fn check_host(request: &ServiceRequest, names: &[String]) -> Result<(), Refusal> {
    let host = request.headers().get(header::HOST).and_then(|value| value.to_str().ok());
    let is_for_all = is_health(request.path()) || request.path() == "/metrics";
    match host.filter(|host| !is_for_all && !is_own_host(host, names)) {
        None => Ok(()),
        Some(host) => Err(Refusal::new(
            StatusCode::MISDIRECTED_REQUEST,
            format!(
                "`{}` is not a name of this node: use its IP address, or add the name to `nodes` of its \
                 configuration",
                host.escape_debug()
            ),
        )),
    }
}

/// Enforces DASHBOARD-6 and DASHBOARD-7 for a node with these names and this token.
pub(crate) fn check(
    request: &ServiceRequest,
    names: &[String],
    token: Option<&str>,
) -> Result<(), Refusal> {
    let text = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    check_host(request, names)?;
    match token {
        Some(token) if !is_local(request) && !is_health(request.path()) => {
            let shown = text(header::AUTHORIZATION).unwrap_or_default();
            has_token(token, shown).then_some(()).ok_or_else(|| {
                Refusal::new(
                    StatusCode::UNAUTHORIZED,
                    "this needs the `debug_token` of the node's configuration: `Authorization: Bearer TOKEN`, or \
                     the variable QUORATE_TOKEN for the commands of quorate",
                )
            })
        }
        _ => Ok(()),
    }
}

/// DASHBOARD-3: rejects cross-origin requests.
pub(crate) fn own_page(request: &HttpRequest) -> Result<(), Refusal> {
    let text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
    let origin = text(header::ORIGIN).map(|origin| {
        origin.strip_prefix("http://").or(origin.strip_prefix("https://")).unwrap_or(origin)
    });
    // A browser sends no `Origin` for an image or a link, but it does send `Sec-Fetch-Site`.
    let site = text(header::HeaderName::from_static("sec-fetch-site"));
    if origin.is_some_and(|origin| text(header::HOST) != Some(origin))
        || site.is_some_and(|site| !["same-origin", "none"].contains(&site))
    {
        return Err(forbidden(
            "requests from another site are not allowed; use this node's own page, or curl",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use actix_web::{ResponseError, test::TestRequest};

    use super::*;

    /// Checks the status code for local and remote clients, with and without the token.
    #[test]
    fn remote_clients_without_the_token_reach_only_health_checks() {
        let here = ["127.0.0.1:1", "[::1]:1"];
        let elsewhere = ["10.0.0.1:1", "[::ffff:10.0.0.1]:1", "[2001:db8::1]:1"];
        for (froms, path, shown, status) in [
            (&here[..], "/debug/backup", None, 200),
            (&elsewhere, "/readyz", None, 200),
            (&elsewhere, "/healthz", None, 200),
            (&elsewhere, "/debug/backup", Some("Bearer secret"), 200),
            (&elsewhere, "/debug/backup", Some("Bearer guess"), 401),
            (&elsewhere, "/debug/backup", None, 401),
            (&elsewhere, "/debug/faults", None, 401),
            (&elsewhere, "/metrics", None, 401),
            (&elsewhere, "/", None, 401),
        ] {
            for from in froms {
                let mut request = TestRequest::with_uri(path).peer_addr(from.parse().unwrap());
                if let Some(shown) = shown {
                    request = request.insert_header((header::AUTHORIZATION, shown));
                }
                let checked = check(&request.to_srv_request(), &[], Some("secret"));
                let found =
                    checked.map_or_else(|refusal| refusal.status_code(), |()| StatusCode::OK);
                assert_eq!(found, status, "{from} asks for {path} and shows {shown:?}");
            }
        }
    }

    #[test]
    fn a_request_through_a_local_proxy_needs_the_token() {
        let local = || TestRequest::with_uri("/debug/backup").peer_addr(([127, 0, 0, 1], 1).into());
        let passes =
            |request: TestRequest| check(&request.to_srv_request(), &[], Some("secret")).is_ok();
        assert!(passes(local()));
        assert!(!passes(local().version(Version::HTTP_10)));
        for name in ["X-Forwarded-For", "Forwarded", "X-Real-IP", "Via"] {
            let forwarded = || local().insert_header((name, "127.0.0.1"));
            assert!(!passes(forwarded()), "{name}");
            assert!(passes(forwarded().insert_header((header::AUTHORIZATION, "Bearer secret"))));
        }
    }

    #[test]
    fn token_is_accepted_as_bearer_token_or_basic_auth_password() {
        let basic = |pair: &str| format!("Basic {}", BASE64_STANDARD.encode(pair));
        for (authorization, is_shown) in [
            ("Bearer secret".to_string(), true),
            (basic("anybody:secret"), true),
            (basic(":secret"), true),
            (basic("secret"), false),
            ("Bearer secre".into(), false),
            ("Bearer secrets".into(), false),
            ("Basic ?".into(), false),
            ("secret".into(), false),
            (String::new(), false),
        ] {
            assert_eq!(has_token("secret", &authorization), is_shown, "{authorization}");
        }
    }

    #[test]
    fn ipv4_mapped_loopback_address_counts_as_loopback() {
        for (address, is_loopback) in
            [("127.0.0.1:1", true), ("[::ffff:127.0.0.1]:1", true), ("10.0.0.1:1", false)]
        {
            let address: SocketAddr = address.parse().unwrap();
            assert_eq!(address.ip().to_canonical().is_loopback(), is_loopback, "{address}");
        }
    }
}
