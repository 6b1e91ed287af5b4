//! Checks the TLS files: validity, expiry and host names.

use std::io::Read;
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use quorate_node::config::{AuthorityConfig, NodeConfig, Peer, TlsConfig};
use quorate_protocol::NodeId;
use quorate_tls::{
    Authority, Credentials, Fingerprint, Tls, TlsError, covers_host, expiry_of, server_name,
};
use rustls::ClientConnection;

use super::{cures, finding::Finding};
use crate::{clock, tcp::connect};

const ABOUT: &str = "certificates";

/// How long a peer may take to answer.
const LIMIT: Duration = Duration::from_secs(1);
const DAY: u64 = 24 * 60 * 60;
/// How many days before expiry to warn.
const EARLY_DAYS: u64 = 30;

/// Facts about TLS files that loaded successfully.
struct Facts {
    /// Seconds since 1970.
    now: u64,
    until: u64,
    /// The node's host name for clients, if the certificate does not cover it.
    unnamed: Option<String>,
    /// Whether every user of the machine can read the key.
    is_key_public: bool,
}

#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("{0} cannot be read: {1}")]
    Unreadable(PathBuf, io::Error),
    #[error(transparent)]
    Invalid(#[from] TlsError),
}

pub(super) fn examine(file: &NodeConfig, tls: &TlsConfig) -> Vec<Finding> {
    let findings = match &file.authority {
        Some(authority) => try_to_issue(file, tls, authority),
        None => {
            gather(file, tls).map(|(facts, of_ca)| judge(&facts).into_iter().chain(of_ca).collect())
        }
    };
    match findings {
        Ok(findings) => findings,
        Err(why) => vec![Finding::wrong(ABOUT, why.to_string(), cures::MEND_TLS)],
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Unusable> {
    fs::read(path).map_err(|error| Unusable::Unreadable(path.into(), error))
}

fn is_public(key: &Path) -> bool {
    fs::metadata(key).is_ok_and(|found| found.permissions().mode() & 0o004 != 0)
}

fn public_key() -> Finding {
    let text = "every user of this machine can read the key";
    Finding::look(ABOUT, text, cures::CHMOD)
}

/// Checks that the node can issue a certificate that its peers accept.
fn try_to_issue(
    config: &NodeConfig,
    tls: &TlsConfig,
    own: &AuthorityConfig,
) -> Result<Vec<Finding>, Unusable> {
    let (node, authorities) = (NodeId(config.node), read(&tls.ca)?);
    let authority = Authority::from_pem(&authorities, &read(&own.key)?)?;
    let is_rotating = authority.is_successor() && Fingerprint::of_pem(&authorities)?.len() > 1;
    let pair = authority.issue(node, &own.hosts, 1)?;
    let (certificate, key) = (pair.certificate.into(), pair.key.into());
    let tls = Tls::from_credentials(node, Credentials { authorities, certificate, key })?;
    let peers = config.nodes.iter().filter(|peer| peer.node != config.node);
    let mut verdicts = peers.filter_map(|peer| is_refused(&tls, peer)).peekable();
    if verdicts.peek().is_some() && verdicts.all(|is_refused| is_refused) {
        return Ok(vec![Finding::wrong(
            ABOUT,
            "the other nodes have another CA than this one",
            cures::COPY_CA,
        )]);
    }
    let mut findings = vec![Finding::well(ABOUT, "the node issues and renews its certificate")];
    findings.extend(judge_authority(&tls, cures::ROTATE));
    let text = "a rotation is unfinished, so the former CA still admits nodes";
    findings.extend(is_rotating.then(|| Finding::look(ABOUT, text, cures::ROTATE)));
    findings.extend(is_public(&own.key).then(public_key));
    Ok(findings)
}

/// Whether a handshake with a peer fails for a certificate. `None` if it gives no answer.
fn is_refused(tls: &Tls, peer: &Peer) -> Option<bool> {
    let mut socket = connect(&peer.peer, LIMIT).ok()?;
    socket.set_read_timeout(Some(LIMIT)).ok()?;
    let mut session = ClientConnection::new(tls.to_nodes(), server_name(NodeId(peer.node))).ok()?;
    // The peer judges this node's certificate after the handshake has ended here.
    let ended = session.complete_io(&mut socket).and_then(|_| {
        socket.shutdown(Shutdown::Write)?;
        rustls::Stream::new(&mut session, &mut socket).read(&mut [0])
    });
    match ended {
        Err(error) if is_distrust(&error) => Some(true),
        _ => (!session.is_handshaking()).then_some(false),
    }
}

/// Whether a connection has failed because one side does not trust the other's CA.
pub(super) fn is_distrust(error: &io::Error) -> bool {
    use rustls::{AlertDescription as Alert, CertificateError as Why, Error};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(
            Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError)
                | Error::InvalidCertificate(Why::UnknownIssuer | Why::BadSignature)
                // The CA is not that of a URL's fingerprint.
                | Error::General(_)
        )
    )
}

/// Finds a CA that expires.
fn judge_authority(tls: &Tls, cure: &str) -> Option<Finding> {
    match tls.authority_expires()?.checked_sub(clock::wall_ms() / 1000).map(|left| left / DAY) {
        None => {
            Some(Finding::wrong(ABOUT, "the CA has expired: most clients refuse the node", cure))
        }
        Some(days @ ..EARLY_DAYS) => {
            Some(Finding::look(ABOUT, format!("the CA expires in {days} days"), cure))
        }
        Some(_) => None,
    }
}

fn gather(config: &NodeConfig, tls: &TlsConfig) -> Result<(Facts, Option<Finding>), Unusable> {
    let credentials = Credentials {
        authorities: read(&tls.ca)?,
        certificate: read(&tls.certificate)?,
        key: read(&tls.key)?,
    };
    let node = NodeId(config.node);
    let until = expiry_of(node, &credentials)?;
    let own = config.nodes.iter().find(|peer| peer.node == config.node);
    let host = own.and_then(|own| Some(own.resp.rsplit_once(':')?.0.trim_matches(['[', ']'])));
    let is_named = match host {
        Some(host) => covers_host(&credentials.certificate, host)?,
        None => true,
    };
    let of_ca = judge_authority(&Tls::from_credentials(node, credentials)?, cures::REPLACE_CA);
    let facts = Facts {
        now: clock::wall_ms() / 1000,
        until,
        unnamed: host.filter(|_| !is_named).map(Into::into),
        is_key_public: is_public(&tls.key),
    };
    Ok((facts, of_ca))
}

fn judge(facts: &Facts) -> Vec<Finding> {
    let renew = cures::RENEW;
    let days = facts.until.saturating_sub(facts.now) / DAY;
    let mut findings = vec![match days {
        _ if facts.until <= facts.now => {
            Finding::wrong(ABOUT, "the node's certificate has expired: others refuse it", renew)
        }
        ..EARLY_DAYS => {
            Finding::look(ABOUT, format!("the node's certificate expires in {days} days"), renew)
        }
        _ => Finding::well(ABOUT, format!("the node's certificate is valid for {days} days")),
    }];
    if let Some(host) = &facts.unnamed {
        findings.push(Finding::look(
            ABOUT,
            format!(
                "the node's certificate does not name {host}, where clients reach it: they may refuse it"
            ),
            cures::NAME_HOST,
        ));
    }
    findings.extend(facts.is_key_public.then(public_key));
    findings
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    #[test]
    fn doctor_warns_before_a_certificate_expires() {
        let state = |days: u64| {
            let facts =
                Facts { now: 100 * DAY, until: days * DAY, unnamed: None, is_key_public: false };
            judge(&facts)[0].state
        };
        assert_eq!([99, 100, 101, 129, 130].map(state), {
            use State::{Look, Well, Wrong};
            [Wrong, Wrong, Look, Look, Well]
        });
        let facts =
            Facts { now: 0, until: u64::MAX, unnamed: Some("h".into()), is_key_public: true };
        assert_eq!(judge(&facts).len(), 3);
    }

    #[test]
    fn doctor_checks_the_expiry_and_names_of_certificate_files() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name)
        };
        let (authority, own) = Authority::generate().unwrap();
        let pair = authority.issue(NodeId(1), &["10.0.0.1".into()], 20).unwrap();
        let tls = TlsConfig {
            ca: file("ca.crt", &own.certificate),
            certificate: file("n1.crt", &pair.certificate),
            key: file("n1.key", &pair.key),
            clients: Default::default(),
            nodes: Default::default(),
        };
        let of = |node: u32, host: &str| {
            let text = format!(
                "cluster_id = 'c'\nnode = {node}\ndir = 'd'\nlisten_peer = '127.0.0.1:1'\nlisten_resp = '127.0.0.1:2'\n\
                 listen_debug = '127.0.0.1:3'\nnodes = [{{ node = {node}, peer = 'h:1', resp = '{host}:2' }}]"
            );
            examine(&NodeConfig::of_toml(&text).unwrap(), &tls)
        };
        let findings = of(1, "10.0.0.1");
        // The clock may have advanced to the next second.
        let is_reported =
            |days: u32| findings[0].text.ends_with(&format!("expires in {days} days"));
        assert!(is_reported(20) || is_reported(19), "{findings:?}");
        assert!(of(1, "10.0.0.2")[1].text.contains("does not name 10.0.0.2"));
        assert_eq!(of(2, "10.0.0.1")[0].state, State::Wrong, "it is that of another node");
    }
}
