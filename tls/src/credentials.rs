//! A node's certificate and trusted authorities, in the forms of rustls.

use std::{
    io,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use quorate_protocol::NodeId;
use rustls::{
    CertificateError, ClientConfig, Error, RootCertStore, ServerConfig,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier, verify_server_name},
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier},
    version::TLS13,
};

use crate::Handshakes;

/// The content of the three files, in the PEM format.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The authorities that have signed the certificates of nodes.
    pub authorities: Vec<u8>,
    /// The node's certificate, followed by those between it and the authority.
    pub certificate: Vec<u8>,
    /// Its secret.
    pub key: Vec<u8>,
}

/// How the connections of one port are encrypted.
#[derive(Clone)]
pub struct Encryption {
    /// With what.
    pub tls: Tls,
    /// Whether connections are refused that are not encrypted.
    pub is_required: bool,
    /// Where its handshakes are done.
    pub handshakes: Handshakes,
}

impl Encryption {
    /// For a port. It has a thread of its own for handshakes.
    ///
    /// # Errors
    /// The system gives none.
    pub fn new(tls: Tls, is_required: bool) -> io::Result<Encryption> {
        Ok(Encryption { tls, is_required, handshakes: Handshakes::start()? })
    }
}

/// A node's part in TLS. Clones share it, and what is renewed holds for connections that begin afterwards.
#[derive(Clone)]
pub struct Tls {
    node: NodeId,
    settings: Arc<RwLock<Settings>>,
}

struct Settings {
    credentials: Credentials,
    expires: Option<u64>,
    for_clients: Arc<ServerConfig>,
    for_nodes: Arc<ServerConfig>,
    to_nodes: Arc<ClientConfig>,
}

impl Tls {
    /// For this node.
    ///
    /// # Errors
    /// What is wrong with the credentials, and what to do.
    pub fn new(node: NodeId, credentials: Credentials) -> Result<Tls, String> {
        let settings = Settings::new(node, credentials)?;
        Ok(Tls { node, settings: Arc::new(RwLock::new(settings)) })
    }

    /// Takes other credentials, if they are others. Tells whether they are.
    ///
    /// # Errors
    /// What is wrong with them. The former ones stay.
    pub fn renew(&self, credentials: Credentials) -> Result<bool, String> {
        if self.of(|settings| settings.credentials == credentials) {
            return Ok(false);
        }
        let settings = Settings::new(self.node, credentials)?;
        *self.settings.write().unwrap_or_else(PoisonError::into_inner) = settings;
        Ok(true)
    }

    fn of<T>(&self, part: impl Fn(&Settings) -> T) -> T {
        part(&self.settings.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// When the node's certificate expires, in seconds since 1970, as far as that can be told.
    pub fn expires(&self) -> Option<u64> {
        self.of(|settings| settings.expires)
    }

    /// For connections that clients make.
    pub fn for_clients(&self) -> Arc<ServerConfig> {
        self.of(|settings| settings.for_clients.clone())
    }

    /// For connections that other nodes make.
    pub fn for_nodes(&self) -> Arc<ServerConfig> {
        self.of(|settings| settings.for_nodes.clone())
    }

    /// For connections to other nodes.
    pub fn to_nodes(&self) -> Arc<ClientConfig> {
        self.of(|settings| settings.to_nodes.clone())
    }
}

impl Settings {
    fn new(node: NodeId, credentials: Credentials) -> Result<Settings, String> {
        let Credentials { authorities, certificate, key } = &credentials;
        let (provider, roots) = (provider(), roots(authorities)?);
        let certificates = certificates(certificate, "certificate")?;
        let key = PrivateKeyDer::from_pem_slice(&letters(key))
            .map_err(|error| format!("the key cannot be read: {error}"))?;
        check(node, &certificates, &roots, &provider)?;
        let expires = expires(node, &certificates, &roots, &provider);
        let unusable = |error: Error| format!("the certificate cannot be used: {error}");
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| format!("the authorities cannot be used: {error}"))?;
        let for_clients = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_no_client_auth()
            .with_single_cert(certificates.clone(), key.clone_key())
            .map_err(unusable)?;
        let for_nodes = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificates.clone(), key.clone_key())
            .map_err(unusable)?;
        let to_nodes = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates, key)
            .map_err(unusable)?;
        Ok(Settings {
            credentials,
            expires,
            for_clients: Arc::new(for_clients),
            for_nodes: Arc::new(for_nodes),
            to_nodes: Arc::new(to_nodes),
        })
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// What counts of a file: on Windows, marks may stand before its text, and zeros between the letters.
fn letters(pem: &[u8]) -> Vec<u8> {
    pem.iter().copied().filter(|byte| byte.is_ascii() && *byte != 0).collect()
}

fn certificates(pem: &[u8], what: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&letters(pem)).collect();
    let read = read.map_err(|error| format!("the {what} cannot be read: {error}"))?;
    match read.is_empty() {
        true => Err(format!("the {what} file holds no certificate in the PEM format")),
        false => Ok(read),
    }
}

fn roots(authorities: &[u8]) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(authorities, "ca")? {
        roots.add(authority).map_err(|error| format!("the ca cannot be used: {error}"))?;
    }
    Ok(Arc::new(roots))
}

/// Whether other nodes will take the certificate. One that has expired is no reason not to start.
fn check(
    node: NodeId,
    certificates: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<(), String> {
    let verifier =
        WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
    let verifier = verifier.map_err(|error| format!("the authorities cannot be used: {error}"))?;
    let (own, between) = certificates.split_first().ok_or("there is no certificate")?;
    let name = server_name(node);
    match verifier.verify_server_cert(own, between, &name, &[], UnixTime::now()) {
        Ok(_) => Ok(()),
        Err(Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        )) => {
            tracing::warn!(
                "the certificate of {node} has expired: renew it, by `quorate certs` if that made it"
            );
            Ok(())
        }
        Err(error) => Err(format!(
            "other nodes will not take the certificate ({error}): the ca must have signed it, and it must have the \
             name {} beside the node's addresses, as `quorate certs` makes it",
            name_of(node)
        )),
    }
}

/// When the first of these certificates expires, in seconds since 1970: rustls says so only of one that has.
fn expires(
    node: NodeId,
    certificates: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Option<u64> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
        .build()
        .ok()?;
    let (own, between) = certificates.split_first()?;
    let late = UnixTime::since_unix_epoch(Duration::from_secs(u32::MAX.into()) * 100);
    match verifier.verify_server_cert(own, between, &server_name(node), &[], late) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}

/// The name by which other nodes know the certificate of a node.
pub fn name_of(node: NodeId) -> String {
    format!("n{}.quorate", node.0)
}

/// The same, for rustls.
pub fn server_name(node: NodeId) -> ServerName<'static> {
    ServerName::try_from(name_of(node)).expect("letters, digits and a dot are a name")
}

/// Whether a certificate is that of a node.
pub fn is_for(certificate: &CertificateDer<'_>, node: NodeId) -> bool {
    let parsed = ParsedCertificate::try_from(certificate);
    parsed.is_ok_and(|parsed| verify_server_name(&parsed, &server_name(node)).is_ok())
}

/// Whether a certificate names the host by which clients reach its node.
///
/// # Errors
/// There is no certificate.
pub fn names_host(certificate: &[u8], host: &str) -> Result<bool, String> {
    let certificates = certificates(certificate, "certificate")?;
    let parsed = certificates.first().and_then(|own| ParsedCertificate::try_from(own).ok());
    let name = ServerName::try_from(host).ok();
    Ok(parsed.zip(name).is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok()))
}

/// Until when the certificate of a node holds, in seconds since 1970.
///
/// # Errors
/// What is wrong with the credentials.
pub fn holds_until(node: NodeId, credentials: &Credentials) -> Result<u64, String> {
    let certificates = certificates(&credentials.certificate, "certificate")?;
    let (own, between) = certificates.split_first().ok_or("there is no certificate")?;
    let roots = roots(&credentials.authorities)?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
    let verifier = verifier.map_err(|error| format!("the authorities cannot be used: {error}"))?;
    // At the end of all time it has expired, and rustls tells since when.
    let end = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    match verifier.verify_server_cert(own, between, &server_name(node), &[], end) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Ok(not_after.as_secs())
        }
        Err(error) => Err(format!("the certificate cannot be used: {error}")),
        Ok(_) => Ok(u64::MAX),
    }
}

/// What a client needs that trusts these authorities.
///
/// # Errors
/// What is wrong with them.
pub fn of_client(authorities: &[u8]) -> Result<Arc<ClientConfig>, String> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots(authorities)?)
        .with_no_client_auth();
    Ok(Arc::new(config))
}
