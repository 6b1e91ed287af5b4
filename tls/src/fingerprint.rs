//! Trust in a CA of which a client knows only the fingerprint.

use std::{fmt, str::FromStr, sync::Arc};

use rustls::{ClientConfig, pki_types::CertificateDer};
use sha2::{Digest, Sha256};

use crate::{
    TlsError,
    credentials::{certificates, provider},
    trust::Trust,
};

/// The SHA-256 digest of a CA's certificate. Its text has 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Fingerprint {
        Fingerprint(Sha256::digest(certificate).into())
    }

    /// Returns the fingerprints of the certificates in a PEM file.
    ///
    /// # Errors
    /// The file holds no certificate.
    pub fn of_pem(authorities: &[u8]) -> Result<Vec<Fingerprint>, TlsError> {
        Ok(certificates(authorities, "ca")?.iter().map(Fingerprint::of).collect())
    }

    /// Builds a client configuration that trusts only this CA. A node sends the CA's certificate after its own.
    ///
    /// # Errors
    /// The cryptography library supports no safe version of TLS.
    pub fn client_config(self) -> Result<Arc<ClientConfig>, TlsError> {
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(TlsError::Protocols)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Trust::Ca(self)))
            .with_no_client_auth();
        Ok(Arc::new(config))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Fingerprint {
    type Err = TlsError;

    fn from_str(text: &str) -> Result<Fingerprint, TlsError> {
        let digits: Option<Vec<u32>> = text.chars().map(|digit| digit.to_digit(16)).collect();
        let digits = digits.filter(|all| all.len() == 64).ok_or(TlsError::InvalidFingerprint)?;
        Ok(Fingerprint(std::array::from_fn(|at| (digits[2 * at] * 16 + digits[2 * at + 1]) as u8)))
    }
}
