//! A place in a service that speaks S3. It asks only its endpoint, and only with the credentials that it was given.

use std::{fmt, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use md5::{Digest, Md5};
use rusty_s3::{Credentials, S3Action, UrlStyle, actions::ListObjectsV2};
use serde::{Deserialize, Serialize};
use ureq::{
    Agent, Body,
    http::Response,
    tls::{Certificate, RootCerts, TlsConfig},
};
use url::Url;

use crate::{
    ArchiveError, Place,
    credentials::{self, Source},
    limits::{CONNECT_TIMEOUT, FILE_BYTES_MAX, REQUEST_TIMEOUT, SIGNED_FOR, SILENCE_MAX},
    place::is_between,
};

/// The pause before the second attempt. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(50);

const NO_SOURCE: &str = "the node has no credentials: give each node AWS_SHARED_CREDENTIALS_FILE, or AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN";

/// A prefix in a bucket, and the credentials for it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Bucket {
    /// The bucket's name.
    pub name: String,
    /// The prefix, without a slash at either end.
    pub prefix: String,
    /// The URL of the service; `None` for Amazon's. Its host may begin with `{bucket}.`.
    pub endpoint: Option<String>,
    /// The region.
    pub region: String,
    /// The id of the access key. If it is empty, each process renews the credentials that its own variables name.
    pub key_id: String,
    /// The secret of the access key.
    pub secret: String,
    /// The token of temporary credentials.
    pub token: Option<String>,
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "s3://{}{slash}{}", self.name, self.prefix)
    }
}

/// Leaves out the credentials.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A connection pool to a bucket.
pub struct S3 {
    agent: Agent,
    bucket: rusty_s3::Bucket,
    credentials: Source,
    prefix: String,
    attempts: u32,
}

impl S3 {
    /// Prepares the requests, each of which is tried `attempts` times. It sends none yet.
    ///
    /// # Errors
    /// The endpoint, the region or the bucket's name is invalid.
    pub fn new(address: &Bucket, attempts: u32) -> Result<S3, ArchiveError> {
        let Bucket { name, prefix, endpoint, region, key_id, secret, token } = address.clone();
        let is_word = |text: &str, signs: &str| {
            !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
        };
        if !is_word(&name, "-._") || !is_word(&region, "-_") {
            return Err(ArchiveError::Location(
                "the name of the bucket or of the region is invalid",
            ));
        }
        if !prefix.is_empty() && prefix.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return Err(ArchiveError::Location("the prefix has an empty part, `.` or `..`"));
        }
        let hosted = endpoint.as_ref().and_then(|it| it.split_once("://{bucket}."));
        // Amazon's certificates do not cover a bucket with a dot in a host name.
        let in_host = hosted.is_some() || endpoint.is_none() && !name.contains('.');
        let style = if in_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let endpoint = hosted.map(|(scheme, rest)| format!("{scheme}://{rest}")).or(endpoint);
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let renewed = key_id.is_empty().then(|| Source::of_environment(&region)).flatten();
        let credentials = renewed.unwrap_or(Source::Fixed(credentials::of(key_id, secret, token)));
        let invalid =
            || ArchiveError::Location("the endpoint must be a URL with http:// or https://");
        let endpoint = Url::parse(&endpoint).map_err(|_| invalid())?;
        let agent = agent(endpoint.scheme() == "https");
        let bucket = rusty_s3::Bucket::new(endpoint, style, name, region).map_err(|_| invalid())?;
        let prefix = if prefix.is_empty() { prefix } else { prefix + "/" };
        Ok(S3 { agent, bucket, credentials, prefix, attempts })
    }

    fn object(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns the body of the answer, or `None` if the object does not exist.
    fn request(
        &self,
        (doing, name): (&'static str, &str),
        send: impl Fn(&Credentials) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Option<Vec<u8>>, ArchiveError> {
        let (mut attempt, mut credentials) = (0, self.credentials.get(false)?);
        loop {
            let answer = send(&credentials).and_then(|mut answer| {
                let body = answer.body_mut().with_config().limit(FILE_BYTES_MAX).read_to_vec()?;
                Ok((answer.status().as_u16(), body))
            });
            let (is_passing, why) = match answer {
                Ok((200..300, body)) => return Ok(Some(body)),
                Ok((404, body)) if doing != "write" && element(&body, "Code") == "NoSuchKey" => {
                    return Ok(None);
                }
                Ok((status, body)) => {
                    let (code, message) = (element(&body, "Code"), element(&body, "Message"));
                    let why = format!("status {status} {code} {message}").trim_end().to_string();
                    let is_refused = [400, 401, 403].contains(&status);
                    if is_refused && credentials.key().is_empty() {
                        return Err(ArchiveError::Location(NO_SOURCE));
                    }
                    let next = self.credentials.get(is_refused)?;
                    let is_renewed = std::mem::replace(&mut credentials, next) != credentials;
                    (is_renewed || status >= 500 || [408, 429].contains(&status), why)
                }
                Err(error) if has_unknown_issuer(&error) => {
                    (false, format!("{error}; name its CA in SSL_CERT_FILE, for the nodes too"))
                }
                Err(error) => (true, error.to_string()),
            };
            attempt += 1;
            if !is_passing || attempt >= self.attempts {
                return Err(ArchiveError::Service { doing, name: self.object(name), why });
            }
            #[expect(
                clippy::disallowed_methods,
                reason = "requests block, so no actor makes them"
            )]
            std::thread::sleep(FIRST_PAUSE * (1 << (attempt - 1).min(6)));
        }
    }
}

/// Whether a request has failed because no trusted CA has signed the server's certificate.
fn has_unknown_issuer(error: &ureq::Error) -> bool {
    let cause = match error {
        ureq::Error::Rustls(cause) => Some(cause),
        ureq::Error::Io(error) => error.get_ref().and_then(|cause| cause.downcast_ref()),
        _ => None,
    };
    cause == Some(&rustls::CertificateError::UnknownIssuer.into())
}

pub(crate) fn agent(is_encrypted: bool) -> Agent {
    let trusted = is_encrypted.then(|| rustls_native_certs::load_native_certs().certs);
    let trusted = trusted.iter().flatten().map(|one| Certificate::from_der(one).to_owned());
    let roots = match Vec::from_iter(trusted) {
        // A small container has no CAs.
        none if none.is_empty() => RootCerts::WebPki,
        trusted => RootCerts::new_with_certs(&trusted),
    };
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .root_certs(roots);
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .http_status_as_error(false)
        .max_redirects(0)
        .max_idle_connections(32)
        .max_idle_connections_per_host(32)
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(SILENCE_MAX))
        .timeout_per_write(Some(SILENCE_MAX))
        .timeout_global(Some(REQUEST_TIMEOUT));
    config.build().new_agent()
}

/// The start of an element's text in an error's body; empty if there is none.
pub(crate) fn element(body: &[u8], name: &str) -> String {
    let body = String::from_utf8_lossy(&body[..body.len().min(4096)]);
    let rest = body.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    rest.chars().take_while(|c| *c != '<').filter(|c| !c.is_control()).take(200).collect()
}

impl Place for S3 {
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), ArchiveError> {
        let object = self.object(name);
        // Without it, SeaweedFS stores an empty object if the sender dies before the body.
        let checksum = BASE64_STANDARD.encode(Md5::digest(bytes));
        let send = |credentials: &Credentials| {
            let mut put = self.bucket.put_object(Some(credentials), &object);
            put.headers_mut().insert("content-md5", &checksum);
            self.agent
                .put(put.sign(SIGNED_FOR).as_str())
                .header("content-md5", &checksum)
                .send(bytes)
        };
        self.request(("write", name), send).map(drop)
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
        let object = self.object(name);
        self.request(("read", name), |credentials| {
            let url = self.bucket.get_object(Some(credentials), &object).sign(SIGNED_FOR);
            self.agent.get(url.as_str()).call()
        })
    }

    fn list(
        &self,
        dir: &str,
        after: &str,
        before: Option<&str>,
    ) -> Result<Vec<String>, ArchiveError> {
        let prefix = if dir.is_empty() { self.prefix.clone() } else { self.object(dir) + "/" };
        let (mut names, mut token) = (vec![], None::<String>);
        loop {
            let body = self.request(("list", dir), |credentials| {
                let mut list = self.bucket.list_objects_v2(Some(credentials));
                list.with_prefix(prefix.as_str());
                list.with_delimiter("/");
                match &token {
                    Some(token) => list.with_continuation_token(token),
                    None if !after.is_empty() => list.with_start_after(format!("{prefix}{after}")),
                    None => {}
                }
                self.agent.get(list.sign(SIGNED_FOR).as_str()).call()
            })?;
            let page =
                ListObjectsV2::parse_response(&String::from_utf8_lossy(&body.unwrap_or_default()));
            let page = page.map_err(|error| ArchiveError::Service {
                doing: "list",
                name: prefix.clone(),
                why: format!("the answer is no list: {error}"),
            })?;
            let objects = page.contents.into_iter().map(|object| object.key);
            let all = objects.chain(page.common_prefixes.into_iter().map(|dir| dir.prefix));
            let mut has_passed = false;
            for whole in all {
                let name = whole.strip_prefix(&prefix).unwrap_or_default().trim_end_matches('/');
                has_passed |= before.is_some_and(|before| name >= before);
                names.extend(is_between(name, after, before).then(|| name.to_string()));
            }
            token = page.next_continuation_token.filter(|token| !token.is_empty() && !has_passed);
            if token.is_none() {
                names.sort();
                names.dedup();
                return Ok(names);
            }
        }
    }

    fn remove(&self, name: &str) -> Result<(), ArchiveError> {
        let object = self.object(name);
        let send = |credentials: &Credentials| {
            let url = self.bucket.delete_object(Some(credentials), &object).sign(SIGNED_FOR);
            self.agent.delete(url.as_str()).call()
        };
        self.request(("remove", name), send).map(drop)
    }

    fn is_remote(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader},
        net::TcpListener,
    };

    use super::*;

    #[test]
    fn bucket_is_in_the_host_only_if_the_endpoint_says_so() {
        for (endpoint, url) in
            [("{bucket}.s3.test", "http://b.s3.test/"), ("b.test", "http://b.test/b/")]
        {
            let endpoint = Some(format!("http://{endpoint}"));
            let bucket =
                Bucket { name: "b".into(), region: "r".into(), endpoint, ..Bucket::default() };
            assert_eq!(S3::new(&bucket, 1).unwrap().bucket.base_url().as_str(), url);
        }
    }

    #[test]
    fn upload_states_its_checksum_before_its_body() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Some(format!("http://{}", listener.local_addr().unwrap()));
        let bucket = Bucket { name: "b".into(), region: "r".into(), endpoint, ..Bucket::default() };
        let files = S3::new(&bucket, 1).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| files.put("file", b"abc").unwrap_err());
            let lines = BufReader::new(listener.accept().unwrap().0).lines().map(Result::unwrap);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            assert!(head.contains(&"content-md5: kAFQmDzST7DWlj99KOF/cg==".into()), "{head:?}");
        });
    }
}
