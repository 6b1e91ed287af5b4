//! A node's address, a login and the cluster's CA, in one URL.

use std::{fmt, str::FromStr, sync::OnceLock};

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use quorate_tls::{Fingerprint, TlsError};
use url::Url;

use crate::{login, tcp};

/// The environment variable with the URL for all commands.
pub const VARIABLE: &str = "QUORATE_URL";

const PORT: u16 = 7001;
const CONNECT: std::time::Duration = std::time::Duration::from_secs(1);
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The URL of this process. It is set once, before anything connects.
static CURRENT: OnceLock<NodeUrl> = OnceLock::new();

/// How a URL's connections are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trust {
    /// `redis://`: only if a CA file is named.
    Plain,
    /// `rediss://`: a CA file must be named.
    File,
    /// `quorate://`: the CA has this fingerprint.
    Pinned(Fingerprint),
}

/// `quorate://USER:PASSWORD@HOST:PORT/FINGERPRINT`, or the URL of a Redis. Of several hosts, parsing takes the first that answers.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeUrl {
    /// `host:port`.
    pub address: String,
    /// The user and the password, if any. An empty user is the default one.
    pub login: Option<(Vec<u8>, Vec<u8>)>,
    /// The encryption.
    pub trust: Trust,
}

/// Why a text is not the URL of a node. No message repeats the text, which may have a password.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// It is no URL.
    #[error("{0}; write quorate://USER:PASSWORD@HOST:PORT/FINGERPRINT")]
    Malformed(#[from] url::ParseError),
    /// It has another scheme, or a part that means nothing.
    #[error(
        "write quorate://USER:PASSWORD@HOST:PORT/FINGERPRINT, redis://HOST:PORT or rediss://HOST:PORT"
    )]
    Unknown,
    /// Its fingerprint is incomplete.
    #[error("{0}; copy the whole URL")]
    Fingerprint(#[from] TlsError),
}

/// Escapes the characters of a password that would end the URL's authority.
fn with_escaped_login(text: &str) -> String {
    const ENDING: &AsciiSet = &CONTROLS.add(b'/').add(b'#').add(b'?');
    let parts =
        text.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)));
    parts.map_or(text.into(), |(scheme, (login, rest))| {
        format!("{scheme}://{}@{rest}", percent_encode(login.as_bytes(), ENDING))
    })
}

impl FromStr for NodeUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<NodeUrl, UrlError> {
        let text = with_escaped_login(text);
        let start =
            text.rfind('@').map(|at| at + 1).or(text.find("://").map(|at| at + 3)).unwrap_or(0);
        let end = text[start..].find('/').map_or(text.len(), |at| start + at);
        let of_host = |host| NodeUrl::of_one_host(&[&text[..start], host, &text[end..]].concat());
        let mut urls = text[start..end].split(',').map(of_host).collect::<Result<Vec<_>, _>>()?;
        let address = Vec::from_iter(urls.iter().map(|url| &url.address[..])).join(",");
        Ok(NodeUrl { address: first_reachable(&address), ..urls.swap_remove(0) })
    }
}

/// Chooses among addresses with commas between them: the first that takes a connection, or else the first.
fn first_reachable(addresses: &str) -> String {
    let Some((first, _)) = addresses.split_once(',') else { return addresses.into() };
    addresses
        .split(',')
        .find(|address| tcp::connect(address, CONNECT).is_ok())
        .unwrap_or(first)
        .into()
}

impl NodeUrl {
    fn of_one_host(text: &str) -> Result<NodeUrl, UrlError> {
        let url = Url::parse(text)?;
        let host = url.host_str().filter(|_| url.query().is_none() && url.fragment().is_none());
        let host = host.ok_or(UrlError::Unknown)?;
        let trust = match (url.scheme(), url.path().trim_matches('/')) {
            ("quorate", fingerprint) => Trust::Pinned(fingerprint.parse()?),
            ("redis", "" | "0") => Trust::Plain,
            ("rediss", "" | "0") => Trust::File,
            _ => return Err(UrlError::Unknown),
        };
        let bytes = |text: &str| percent_decode_str(text).collect();
        let login = url.password().map(|password| (bytes(url.username()), bytes(password)));
        Ok(NodeUrl { address: format!("{host}:{}", url.port().unwrap_or(PORT)), login, trust })
    }
}

impl fmt::Display for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, path) = match self.trust {
            Trust::Plain => ("redis", String::new()),
            Trust::File => ("rediss", String::new()),
            Trust::Pinned(fingerprint) => ("quorate", format!("/{fingerprint}")),
        };
        let login = self.login.as_ref().map(|(user, password)| {
            format!("{}:{}@", percent_encode(user, ESCAPED), percent_encode(password, ESCAPED))
        });
        write!(f, "{scheme}://{}{}{path}", login.unwrap_or_default(), self.address)
    }
}

impl NodeUrl {
    /// Creates a URL without a login.
    pub fn new(address: String, trust: Trust) -> NodeUrl {
        NodeUrl { address, login: None, trust }
    }

    /// Returns the URL with this login.
    pub fn as_user(&self, user: &str, password: &[u8]) -> NodeUrl {
        NodeUrl { login: Some((user.into(), password.into())), ..self.clone() }
    }

    /// Makes all connections of this process use the URL's login and CA. Only the first call has an effect.
    pub fn adopt(self) {
        CURRENT.get_or_init(|| self);
    }

    /// The adopted URL.
    pub fn current() -> Option<&'static NodeUrl> {
        CURRENT.get()
    }

    /// Reads [`VARIABLE`]. The variables for user and password override its login.
    ///
    /// # Errors
    /// The variable holds no URL.
    pub fn of_environment() -> Result<Option<NodeUrl>, UrlError> {
        let text = std::env::var(VARIABLE).ok().filter(|text| !text.trim().is_empty());
        let url: Option<NodeUrl> = text.map(|text| text.parse()).transpose()?;
        Ok(url.map(|url| NodeUrl { login: login::of_environment().or(url.login.clone()), ..url }))
    }
}

/// Parses the value of `--node` into `host:port`. A URL is [adopted](NodeUrl::adopt).
///
/// # Errors
/// The URL is invalid.
pub fn address(text: &str) -> Result<String, UrlError> {
    if !text.contains("://") {
        return Ok(first_reachable(text));
    }
    let url: NodeUrl = text.parse()?;
    url.clone().adopt();
    Ok(url.address)
}

/// The default of `--node`: the address in [`VARIABLE`], or else that of a local cluster.
pub fn default_address() -> String {
    let url = NodeUrl::of_environment().ok().flatten();
    url.map_or(format!("127.0.0.1:{PORT}"), |url| url.address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_login_survives_printing_and_parsing() {
        let pinned = Trust::Pinned("0a".repeat(32).parse().unwrap());
        for (byte, trust) in (0..=255).zip([Trust::Plain, Trust::File, pinned].into_iter().cycle())
        {
            let url = NodeUrl::new("[::1]:7002".into(), trust).as_user("a@b", &[byte, b'/', byte]);
            assert!(url.to_string().parse::<NodeUrl>().unwrap() == url, "{url}");
        }
        assert_eq!("redis://db/0".parse::<NodeUrl>().unwrap().address, "db:7001");
    }

    #[test]
    fn url_may_have_any_password_and_several_hosts() {
        let open = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = open.local_addr().unwrap().to_string();
        let url: NodeUrl = format!("redis://me:a/b#c?d@e,f@127.0.0.1:0,{open}/0").parse().unwrap();
        assert_eq!((&url.address, url.login.unwrap().1), (&open, b"a/b#c?d@e,f".to_vec()));
        assert_eq!(address(&format!("127.0.0.1:0,{open}")).unwrap(), open);
    }

    #[test]
    fn a_cut_url_is_refused_without_its_password() {
        let whole = format!("quorate://me:secret@h:1/{}", "0a".repeat(32));
        let others = ["http://me:secret@h:1", "redis://me:secret@h/3", "redis://me:secret@h?a=b"];
        for text in (0..whole.len()).map(|end| &whole[..end]).chain(others) {
            let error = text.parse::<NodeUrl>().err().unwrap_or_else(|| panic!("{text}"));
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
