//! A node's certificate and trusted authorities, as rustls configurations.

use std::{
    io,
    sync::{Arc, PoisonError, RwLock},
};

use quorate_protocol::NodeId;
use rustls::{
    CertificateError, ClientConfig, Error, RootCertStore, ServerConfig,
    client::{
        WebPkiServerVerifier, danger::ServerCertVerifier,
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::TLS13,
};

use tokio::sync::watch;

use crate::{Fingerprint, Handshakes, error::TlsError};

/// The content of the three files, in the PEM format.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The authorities that have signed the certificates of nodes.
    pub authorities: Vec<u8>,
    /// The node's certificate, followed by any intermediate certificates.
    pub certificate: Vec<u8>,
    /// The node's private key.
    pub key: Vec<u8>,
}

/// How the connections of one port are encrypted.
#[derive(Clone)]
pub struct Encryption {
    /// The TLS configuration.
    pub tls: Tls,
    /// Whether plaintext connections are refused.
    pub is_required: bool,
    /// Whether clients on loopback are exempt from that.
    pub trusts_loopback: bool,
    /// The thread that runs the port's handshakes.
    pub handshakes: Handshakes,
}

impl Encryption {
    /// Creates the settings for a port and starts its handshake thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn new(tls: Tls, is_required: bool) -> io::Result<Encryption> {
        Ok(Encryption {
            tls,
            is_required,
            trusts_loopback: false,
            handshakes: Handshakes::start()?,
        })
    }
}

/// A node's TLS configuration, shared by clones. Renewed credentials apply to new connections.
#[derive(Clone)]
pub struct Tls {
    node: NodeId,
    settings: Arc<RwLock<Settings>>,
    /// It is signalled when the node's own CA changes, or those that it trusts.
    trust: Arc<watch::Sender<()>>,
}

struct Settings {
    credentials: Credentials,
    expires: Option<u64>,
    authority: Option<Fingerprint>,
    authority_expires: Option<u64>,
    trusted: Vec<Fingerprint>,
    verifier: Arc<dyn ClientCertVerifier>,
    for_clients: Arc<ServerConfig>,
    for_nodes: Arc<ServerConfig>,
    to_nodes: Arc<ClientConfig>,
}

impl Tls {
    /// Builds the configuration for `node`.
    ///
    /// # Errors
    /// Fails if the credentials are invalid. The message includes the remedy.
    pub fn from_credentials(node: NodeId, credentials: Credentials) -> Result<Tls, TlsError> {
        let settings = Settings::new(node, credentials)?;
        Ok(Tls { node, settings: Arc::new(RwLock::new(settings)), trust: Arc::default() })
    }

    /// Replaces the credentials and returns whether they changed.
    ///
    /// # Errors
    /// Fails if the new credentials are invalid. The old ones stay in use.
    pub fn replace_credentials(&self, credentials: Credentials) -> Result<bool, TlsError> {
        if self.of(|settings| settings.credentials == credentials) {
            return Ok(false);
        }
        let settings = Settings::new(self.node, credentials)?;
        let has_other_trust =
            self.of(|it| (it.authority, &it.trusted) != (settings.authority, &settings.trusted));
        *self.settings.write().unwrap_or_else(PoisonError::into_inner) = settings;
        if has_other_trust {
            self.trust.send_replace(());
        }
        Ok(true)
    }

    fn of<T>(&self, part: impl Fn(&Settings) -> T) -> T {
        part(&self.settings.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the certificate's expiry time in Unix seconds, if known.
    pub fn expires(&self) -> Option<u64> {
        self.of(|settings| settings.expires)
    }

    /// Returns the expiry time of the CA that has signed the certificate. Most clients check that too.
    pub fn authority_expires(&self) -> Option<u64> {
        self.of(|settings| settings.authority_expires)
    }

    /// Ends when the node's own CA next changes, or those that it trusts.
    pub fn trust_change(&self) -> impl Future<Output = ()> + use<> {
        let (mut changes, kept) = (self.trust.subscribe(), self.trust.clone());
        async move {
            let _ = changes.changed().await;
            drop(kept);
        }
    }

    /// Whether a node with this chain of certificates could connect now.
    pub fn admits(&self, chain: &[CertificateDer<'_>]) -> bool {
        chain.split_first().is_some_and(|(own, between)| {
            self.of(|it| it.verifier.verify_client_cert(own, between, UnixTime::now()).is_ok())
        })
    }

    /// Returns the fingerprint of the CA that has signed the certificate.
    pub fn authority(&self) -> Option<Fingerprint> {
        self.of(|settings| settings.authority)
    }

    /// Returns the configuration for connections from clients.
    pub fn for_clients(&self) -> Arc<ServerConfig> {
        self.of(|settings| settings.for_clients.clone())
    }

    /// Returns the configuration for connections from other nodes.
    pub fn for_nodes(&self) -> Arc<ServerConfig> {
        self.of(|settings| settings.for_nodes.clone())
    }

    /// Returns the configuration for connections to other nodes.
    pub fn to_nodes(&self) -> Arc<ClientConfig> {
        self.of(|settings| settings.to_nodes.clone())
    }
}

impl Settings {
    fn new(node: NodeId, credentials: Credentials) -> Result<Settings, TlsError> {
        let Credentials { authorities, certificate, key } = &credentials;
        let (provider, roots) = (provider(), roots(authorities)?);
        let certificates = certificates(certificate, "certificate")?;
        let key = PrivateKeyDer::from_pem_slice(&letters(key))
            .map_err(|error| TlsError::Unreadable("key", error))?;
        check(node, &certificates, &roots, &provider)?;
        let expires = expires(&certificates).ok();
        // A client that knows only the CA's fingerprint needs its certificate.
        let signer = signer(node, &certificates, authorities)?;
        let mut shown = certificates.clone();
        shown.extend(signer.clone().filter(|signer| !certificates.contains(signer)));
        let unusable = |error| TlsError::Unusable("certificate", error);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(TlsError::Authorities)?;
        let for_clients = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_no_client_auth()
            .with_single_cert(shown, key.clone_key())
            .map_err(unusable)?;
        let for_nodes = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(certificates.clone(), key.clone_key())
            .map_err(unusable)?;
        let to_nodes = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates, key)
            .map_err(unusable)?;
        Ok(Settings {
            trusted: Fingerprint::of_pem(authorities)?,
            authority_expires: self::expires(signer.as_slice()).ok(),
            verifier,
            credentials,
            expires,
            authority: signer.as_ref().map(Fingerprint::of),
            for_clients: Arc::new(for_clients),
            for_nodes: Arc::new(for_nodes),
            to_nodes: Arc::new(to_nodes),
        })
    }
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// Strips the byte order marks and UTF-16 zero bytes that Windows may add to a PEM file.
pub(crate) fn letters(pem: &[u8]) -> Vec<u8> {
    pem.iter().copied().filter(|byte| byte.is_ascii() && *byte != 0).collect()
}

pub(crate) fn certificates(
    pem: &[u8],
    what: &'static str,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&letters(pem)).collect();
    let read = read.map_err(|error| TlsError::Unreadable(what, error))?;
    match read.is_empty() {
        true => Err(TlsError::Empty(what)),
        false => Ok(read),
    }
}

pub(crate) fn roots(authorities: &[u8]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(authorities, "ca")? {
        roots.add(authority).map_err(|error| TlsError::Unusable("ca", error))?;
    }
    Ok(Arc::new(roots))
}

/// Finds the authority that has signed a valid certificate.
fn signer(
    node: NodeId,
    chain: &[CertificateDer<'static>],
    authorities: &[u8],
) -> Result<Option<CertificateDer<'static>>, TlsError> {
    let (own, between) = chain.split_first().ok_or(TlsError::NoCertificate)?;
    let (all, name) = (certificates(authorities, "ca")?, server_name(node));
    let by = |between| {
        all.iter().find(|it| verify_by(it, (own, between), &name, UnixTime::now()).is_ok())
    };
    // A former CA may vouch for the one that has signed.
    Ok(by(&[]).or_else(|| by(between)).cloned())
}

/// Checks that one authority has signed a certificate for `name`.
pub(crate) fn verify_by(
    authority: &CertificateDer<'_>,
    (own, between): (&CertificateDer<'_>, &[CertificateDer<'_>]),
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let (mut roots, own) = (RootCertStore::empty(), ParsedCertificate::try_from(own)?);
    roots.add(authority.clone())?;
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&own, &roots, between, now, algorithms)?;
    verify_server_name(&own, name)
}

/// Checks that other nodes will accept the certificate. An expired certificate does not prevent
/// startup.
fn check(
    node: NodeId,
    certificates: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<(), TlsError> {
    let verifier =
        WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
    let verifier = verifier.map_err(TlsError::Authorities)?;
    let (own, between) = certificates.split_first().ok_or(TlsError::NoCertificate)?;
    let name = server_name(node);
    match verifier.verify_server_cert(own, between, &name, &[], UnixTime::now()) {
        Ok(_) => Ok(()),
        Err(Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        )) => {
            tracing::warn!(
                "the certificate of {node} has expired: renew it, with `quorate certs` if that command issued it"
            );
            Ok(())
        }
        Err(error) => Err(TlsError::Rejected { node, error }),
    }
}

/// Returns the expiry time of the first certificate in Unix seconds.
fn expires(certificates: &[CertificateDer<'static>]) -> Result<u64, TlsError> {
    let own = certificates.first().ok_or(TlsError::NoCertificate)?;
    let (_, parsed) = x509_parser::parse_x509_certificate(own)
        .map_err(|_| TlsError::Unusable("certificate", CertificateError::BadEncoding.into()))?;
    Ok(parsed.validity().not_after.timestamp().try_into().unwrap_or(0))
}

/// Returns the name that peers expect in a node's certificate.
pub fn name_of(node: NodeId) -> String {
    format!("n{}.quorate", node.0)
}

/// Whether a caller that asks for this name means a node.
pub fn is_name_of_node(name: &str) -> bool {
    let number = name.strip_prefix('n').and_then(|rest| rest.strip_suffix(".quorate"));
    number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Returns `name_of(node)` as a rustls server name.
pub fn server_name(node: NodeId) -> ServerName<'static> {
    ServerName::try_from(name_of(node)).expect("letters, digits and a dot are a name")
}

/// Returns whether a certificate names `node`.
pub fn is_for(certificate: &CertificateDer<'_>, node: NodeId) -> bool {
    let parsed = ParsedCertificate::try_from(certificate);
    parsed.is_ok_and(|parsed| verify_server_name(&parsed, &server_name(node)).is_ok())
}

/// Whether a certificate is valid for `host`, the name that clients use for its node.
///
/// # Errors
/// There is no certificate.
pub fn covers_host(certificate: &[u8], host: &str) -> Result<bool, TlsError> {
    let certificates = certificates(certificate, "certificate")?;
    let parsed = certificates.first().and_then(|own| ParsedCertificate::try_from(own).ok());
    let name = ServerName::try_from(host).ok();
    Ok(parsed.zip(name).is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok()))
}

/// Returns the expiry time of a node's certificate in Unix seconds.
///
/// # Errors
/// Fails if the credentials are invalid.
pub fn expiry_of(_node: NodeId, credentials: &Credentials) -> Result<u64, TlsError> {
    let expiry = expires(&certificates(&credentials.certificate, "certificate")?)?;
    roots(&credentials.authorities).map(|_| expiry)
}

/// Builds a client configuration that trusts these authorities.
///
/// # Errors
/// Fails if their certificates are invalid.
pub fn client_config(authorities: &[u8]) -> Result<Arc<ClientConfig>, TlsError> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Protocols)?
        .with_root_certificates(roots(authorities)?)
        .with_no_client_auth();
    Ok(Arc::new(config))
}
