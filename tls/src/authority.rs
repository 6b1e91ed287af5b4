//! Generates the certificates of a cluster.

use std::time::Duration;

use quorate_protocol::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair as Key, KeyUsagePurpose, PublicKeyData, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use crate::{
    credentials::{certificates as read_certificates, letters},
    error::TlsError,
    name_of,
    renaming::{pem, renamed},
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The validity period of the CA certificate: ten years.
const AUTHORITY_DAYS: u32 = 3650;

/// Certificates are backdated by this much to allow for clock skew.
const EARLIER: Duration = Duration::from_secs(60 * 60);

/// The names by which local clients reach a node.
pub const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A certificate and its private key, in PEM format.
#[derive(Clone)]
pub struct KeyPair {
    /// The public certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// Signs the certificates of a cluster's nodes.
pub struct Authority {
    issuer: Issuer<'static, Key>,
    /// Its certificate, if it was loaded from one.
    certificate: Option<CertificateDer<'static>>,
    /// The certificates that lead to the CA before it, for those who trust only that one (PEM).
    former: String,
}

/// Derives the CA's parameters from its key, so the key alone is enough to sign again. Each CA has
/// a distinct name, so a certificate from the wrong CA gets a clear error.
fn authority(key: &Key) -> CertificateParams {
    let mut params = CertificateParams::default();
    let id =
        params.key_identifier(key).iter().take(4).fold(0, |id, byte| id << 8 | u32::from(*byte));
    params.distinguished_name.push(DnType::CommonName, format!("Quorate authority {id:08x}"));
    // It will sign its successor.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Sets the validity period: slightly backdated, and ending after `lifetime`.
fn hold(params: &mut CertificateParams, lifetime: Duration) {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs());
    params.not_before = now - EARLIER;
    params.not_after = now + lifetime;
}

impl Authority {
    fn of(key: Key) -> Authority {
        Authority {
            issuer: Issuer::new(authority(&key), key),
            certificate: None,
            former: String::new(),
        }
    }

    /// Generates a CA. Also returns its certificate and key for the caller to store.
    ///
    /// # Errors
    /// Fails if no randomness is available.
    pub fn generate() -> Result<(Authority, KeyPair), TlsError> {
        let key = Key::generate().map_err(TlsError::Signing)?;
        let mut params = authority(&key);
        hold(&mut params, DAY * AUTHORITY_DAYS);
        let certificate = params.self_signed(&key).map_err(TlsError::Signing)?;
        let kept = KeyPair { certificate: certificate.pem(), key: key.serialize_pem() };
        Ok((Authority::of(key), kept))
    }

    /// Restores a CA from its stored key.
    ///
    /// # Errors
    /// Fails if the key is invalid.
    pub fn from_key(key: &str) -> Result<Authority, TlsError> {
        let key = Key::from_pem(key).map_err(TlsError::Signing)?;
        Ok(Authority::of(key))
    }

    /// Loads a CA that any program has made. Its certificate is among `certificates`.
    ///
    /// # Errors
    /// Fails if the certificate or the key is invalid.
    pub fn from_pem(certificates: &[u8], key: &[u8]) -> Result<Authority, TlsError> {
        let former = read_certificates(key, "key").unwrap_or_default();
        let key = Key::from_pem(&String::from_utf8_lossy(&letters(key)));
        let key = key.map_err(TlsError::Signing)?;
        let mut all = read_certificates(certificates, "ca")?;
        let is_own = |one: &CertificateDer<'_>| {
            let parsed = x509_parser::parse_x509_certificate(one);
            parsed.is_ok_and(|(_, it)| it.public_key().subject_public_key.data == key.der_bytes())
        };
        let own = all.swap_remove(all.iter().position(is_own).unwrap_or(0));
        let issuer = Issuer::from_ca_cert_der(&own, key).map_err(TlsError::Signing)?;
        Ok(Authority {
            issuer,
            certificate: Some(own),
            former: former.iter().map(|it| pem(it)).collect(),
        })
    }

    /// Its certificate, if it was loaded from one (PEM).
    pub fn certificate(&self) -> Option<String> {
        self.certificate.as_deref().map(pem)
    }

    /// Whether it was made by [`Authority::successor`].
    pub fn is_successor(&self) -> bool {
        !self.former.is_empty()
    }

    fn parsed(&self) -> Option<x509_parser::certificate::X509Certificate<'_>> {
        Some(x509_parser::parse_x509_certificate(self.certificate.as_ref()?).ok()?.1)
    }

    /// Generates the CA that replaces this one. This one vouches for it, by certificates that follow the new key in its text.
    ///
    /// # Errors
    /// Fails if no randomness is available.
    pub fn successor(&self) -> Result<KeyPair, TlsError> {
        let key = Key::generate().map_err(TlsError::Signing)?;
        let mut params = authority(&key);
        hold(&mut params, DAY * AUTHORITY_DAYS);
        let parsed = self.parsed();
        let own_name = parsed.as_ref().map(|it| it.subject().as_raw());
        // A CA that may sign no other CA may still sign one of its own name (RFC 5280, 6.1.4).
        let limit =
            parsed.as_ref().and_then(|it| it.basic_constraints().ok()??.value.path_len_constraint);
        let name = own_name.filter(|_| limit == Some(0));
        let mut make = || {
            let certificate = renamed(params.self_signed(&key)?.der(), (name, name), &key)?;
            params.use_authority_key_identifier_extension = true;
            // Browsers refuse two certificates with one issuer and number.
            params.serial_number = Some([&[1], &params.key_identifier(&key)[..16]].concat().into());
            let vouching = params.signed_by(&key, &self.issuer)?;
            Ok((certificate, renamed(vouching.der(), (own_name, name), self.issuer.key())?))
        };
        let (certificate, vouching) = make().map_err(TlsError::Signing)?;
        let key = key.serialize_pem() + &vouching + &self.certificate().unwrap_or_default();
        Ok(KeyPair { certificate, key })
    }

    /// Issues a certificate for a node that clients reach at these host names and IP addresses.
    ///
    /// # Errors
    /// Fails if a host name is invalid.
    pub fn issue(&self, node: NodeId, hosts: &[String], days: u32) -> Result<KeyPair, TlsError> {
        self.issue_for(node, hosts, DAY * days)
    }

    /// Like [`Authority::issue`], with any lifetime.
    ///
    /// # Errors
    /// Fails if a host name is invalid.
    pub fn issue_for(
        &self,
        node: NodeId,
        hosts: &[String],
        lifetime: Duration,
    ) -> Result<KeyPair, TlsError> {
        let is_name = |host: &&String| ServerName::try_from(host.as_str()).is_ok();
        if let Some(host) = hosts.iter().find(|host| !is_name(host)) {
            return Err(TlsError::InvalidHost(host.clone()));
        }
        let own = name_of(node);
        let names: Vec<String> = [&own].into_iter().chain(hosts).cloned().collect();
        let mut params = CertificateParams::new(names)
            .map_err(|error| TlsError::InvalidNames(hosts.to_vec(), error))?;
        params.distinguished_name.push(DnType::CommonName, own);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        hold(&mut params, lifetime);
        let key = Key::generate().map_err(TlsError::Signing)?;
        let signed = params.signed_by(&key, &self.issuer).map_err(TlsError::Signing)?;
        let parsed = self.parsed();
        let issuer = parsed.as_ref().map(|it| it.subject().as_raw());
        let signed =
            renamed(signed.der(), (issuer, None), self.issuer.key()).map_err(TlsError::Signing)?;
        Ok(KeyPair { certificate: signed + &self.former, key: key.serialize_pem() })
    }
}
