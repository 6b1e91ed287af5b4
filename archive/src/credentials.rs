//! Credentials that are renewed: from a file that something else rewrites, or for a web identity token.
//!
//! Only a process's own variables name these sources. Otherwise a client could make a node send any of its files anywhere.

use std::{
    path::Path,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use quorate_persistence::{Disk, RealDisk};
use rusty_s3::Credentials;
use ureq::Agent;

use crate::{
    ArchiveError,
    limits::RENEWED_AFTER,
    place::variable,
    s3::{agent, element},
};

/// The least time between two requests for a session.
const PAUSE: Duration = Duration::from_secs(1);
const TEXT_BYTES_MAX: u64 = 1 << 20;

pub(crate) enum Source {
    Fixed(Credentials),
    File { path: String, profile: String },
    WebIdentity(WebIdentity),
}

pub(crate) struct WebIdentity {
    token_file: String,
    role: String,
    endpoint: String,
    agent: Agent,
    /// The session, and when it was last asked for.
    session: Mutex<Option<(Credentials, Instant)>>,
}

fn failure(name: &str, why: impl ToString) -> ArchiveError {
    ArchiveError::Service { doing: "get credentials from", name: name.into(), why: why.to_string() }
}

fn read(path: &str) -> Result<String, ArchiveError> {
    let bytes = RealDisk.read_at(Path::new(path), 0, TEXT_BYTES_MAX as usize);
    Ok(String::from_utf8_lossy(&bytes.map_err(|error| failure(path, error))?).into())
}

pub(crate) fn of(key_id: String, secret: String, token: Option<String>) -> Credentials {
    match token {
        Some(token) => Credentials::new_with_token(key_id, secret, token),
        None => Credentials::new(key_id, secret),
    }
}

impl Source {
    /// The source that the variables name, if any. `region` must be valid.
    pub(crate) fn of_environment(region: &str) -> Option<Source> {
        if let Some(path) = variable(&["AWS_SHARED_CREDENTIALS_FILE"]) {
            return Some(Source::File {
                path,
                profile: variable(&["AWS_PROFILE"]).unwrap_or("default".into()),
            });
        }
        let (token_file, role) =
            variable(&["AWS_WEB_IDENTITY_TOKEN_FILE"]).zip(variable(&["AWS_ROLE_ARN"]))?;
        let endpoint = variable(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]);
        let endpoint = endpoint.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com"));
        let (agent, session) = (agent(endpoint.starts_with("https")), Mutex::default());
        Some(Source::WebIdentity(WebIdentity { token_file, role, endpoint, agent, session }))
    }

    /// Returns the present credentials. `are_refused` says that the service has refused the last ones.
    pub(crate) fn get(&self, are_refused: bool) -> Result<Credentials, ArchiveError> {
        match self {
            Source::Fixed(credentials) => Ok(credentials.clone()),
            Source::File { path, profile } => {
                let text = read(path)?;
                let lack = || {
                    failure(
                        path,
                        format!("[{profile}] needs aws_access_key_id and aws_secret_access_key"),
                    )
                };
                in_profile(&text, profile).ok_or_else(lack)
            }
            Source::WebIdentity(identity) => {
                identity.get(if are_refused { PAUSE } else { RENEWED_AFTER })
            }
        }
    }
}

fn in_profile(text: &str, profile: &str) -> Option<Credentials> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let is_head = |line: &str| {
        line.strip_prefix('[')
            .and_then(|it| it.split_once(']'))
            .is_some_and(|it| it.0.trim() == profile)
    };
    let own =
        lines.skip_while(|line| !is_head(line)).skip(1).take_while(|line| !line.starts_with('['));
    let value = |name: &str| {
        let mut pairs = own.clone().filter_map(|line| line.split_once('='));
        let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
        Some(value.trim().to_string()).filter(|value| !value.is_empty())
    };
    Some(of(
        value("aws_access_key_id")?,
        value("aws_secret_access_key")?,
        value("aws_session_token"),
    ))
}

impl WebIdentity {
    fn get(&self, age_max: Duration) -> Result<Credentials, ArchiveError> {
        let mut session = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        #[expect(clippy::disallowed_methods, reason = "requests block, so no actor makes them")]
        let now = Instant::now();
        let credentials = match &*session {
            Some((credentials, since)) if now < *since + age_max => return Ok(credentials.clone()),
            // The former session may last until the service is back.
            Some((former, _)) if age_max == RENEWED_AFTER => {
                self.ask().unwrap_or_else(|_| former.clone())
            }
            _ => self.ask()?,
        };
        Ok(session.insert((credentials, now)).0.clone())
    }

    fn ask(&self) -> Result<Credentials, ArchiveError> {
        let token = read(&self.token_file)?;
        let form = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("Version", "2011-06-15"),
            ("RoleSessionName", "quorate"),
            ("RoleArn", &self.role),
            ("WebIdentityToken", token.trim()),
        ];
        let answer = self.agent.post(&self.endpoint).send_form(form);
        let body = answer
            .and_then(|mut it| it.body_mut().with_config().limit(TEXT_BYTES_MAX).read_to_vec());
        let body = body.map_err(|error| failure(&self.endpoint, error))?;
        let text = String::from_utf8_lossy(&body);
        let field = |name: &str| {
            Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim().to_string())
        };
        let refusal = || {
            failure(
                &self.endpoint,
                format!("{} {}", element(&body, "Code"), element(&body, "Message")),
            )
        };
        let (key_id, secret) =
            field("AccessKeyId").zip(field("SecretAccessKey")).ok_or_else(refusal)?;
        Ok(of(key_id, secret, field("SessionToken")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_gives_only_the_credentials_of_the_chosen_profile() {
        let text = "\u{feff}[default]\r\naws_access_key_id=a\r\n[ other ] # x\r\n# aws_access_key_id = no\r\nAWS_ACCESS_KEY_ID = b\r\n\
                    aws_secret_access_key = c=\r\n[third]\r\naws_session_token = d";
        let other = in_profile(text, "other").unwrap();
        assert_eq!((other.key(), other.secret(), other.token()), ("b", "c=", None));
        assert!(in_profile(text, "default").is_none() && in_profile(text, "absent").is_none());
        for (end, _) in text.char_indices() {
            assert!(in_profile(&text[..end], "other").is_none_or(|it| it.key() == "b"));
        }
    }
}
