//! Makes the certificates of a cluster.

use std::time::Duration;

use quorate_protocol::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair as Key, KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::{ServerName, UnixTime};

use crate::name_of;

/// The authority holds for so long: ten years.
const AUTHORITY_DAYS: u32 = 3650;

/// Clocks differ: a certificate holds since a while ago.
const EARLIER: Duration = Duration::from_secs(60 * 60);

/// A certificate and its secret, in the PEM format.
#[derive(Clone)]
pub struct KeyPair {
    /// For everybody to see.
    pub certificate: String,
    /// For its owner only.
    pub key: String,
}

/// Signs the certificates of a cluster's nodes.
pub struct Authority(Issuer<'static, Key>);

/// The key determines all of it, so the key is enough to sign again. Different authorities have different names, so a
/// certificate of the wrong one gets a clear error.
fn authority(key: &Key) -> CertificateParams {
    let mut params = CertificateParams::default();
    let id =
        params.key_identifier(key).iter().take(4).fold(0, |id, byte| id << 8 | u32::from(*byte));
    params.distinguished_name.push(DnType::CommonName, format!("Quorate authority {id:08x}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// From a while ago on, for so many days.
fn hold(params: &mut CertificateParams, days: u32) {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs());
    params.not_before = now - EARLIER;
    params.not_after = now + Duration::from_secs(24 * 60 * 60) * days;
}

impl Authority {
    fn of(key: Key) -> Authority {
        Authority(Issuer::new(authority(&key), key))
    }

    /// A new authority, and its certificate and key to be kept.
    ///
    /// # Errors
    /// There is no randomness.
    pub fn new() -> Result<(Authority, KeyPair), String> {
        let key = Key::generate().map_err(|error| error.to_string())?;
        let mut params = authority(&key);
        hold(&mut params, AUTHORITY_DAYS);
        let certificate = params.self_signed(&key).map_err(|error| error.to_string())?;
        let kept = KeyPair { certificate: certificate.pem(), key: key.serialize_pem() };
        Ok((Authority::of(key), kept))
    }

    /// The authority of a key that was kept.
    ///
    /// # Errors
    /// What is wrong with the key.
    pub fn of_key(key: &str) -> Result<Authority, String> {
        let key = Key::from_pem(key).map_err(|error| error.to_string())?;
        Ok(Authority::of(key))
    }

    /// A certificate for a node that clients reach by these names and IP addresses.
    ///
    /// # Errors
    /// A name that is none.
    pub fn sign(&self, node: NodeId, hosts: &[String], days: u32) -> Result<KeyPair, String> {
        let is_name = |host: &&String| ServerName::try_from(host.as_str()).is_ok();
        if let Some(host) = hosts.iter().find(|host| !is_name(host)) {
            return Err(format!("`{host}` is neither the name of a machine nor an IP address"));
        }
        let own = name_of(node);
        let names: Vec<String> = [&own].into_iter().chain(hosts).cloned().collect();
        let mut params = CertificateParams::new(names).map_err(|error| {
            format!("`{}` has no name for a certificate: {error}", hosts.join(" "))
        })?;
        params.distinguished_name.push(DnType::CommonName, own);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        hold(&mut params, days);
        let key = Key::generate().map_err(|error| error.to_string())?;
        let signed = params.signed_by(&key, &self.0).map_err(|error| error.to_string())?;
        Ok(KeyPair { certificate: signed.pem(), key: key.serialize_pem() })
    }
}
