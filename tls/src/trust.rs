//! Trust beyond a file of CAs: in a fingerprint, or in a certificate that is its own authority, as `openssl req -x509` makes it.

use std::sync::Arc;

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use crate::{
    Fingerprint, TlsError,
    credentials::{certificates, client_config, provider, roots, verify_by},
};

/// Like [`client_config`], but also trusts a server that presents one of these certificates itself, under any name.
///
/// # Errors
/// The certificates are invalid.
pub fn client_config_with_self_signed(authorities: &[u8]) -> Result<Arc<ClientConfig>, TlsError> {
    let usual = WebPkiServerVerifier::builder_with_provider(roots(authorities)?, provider());
    let usual = usual.build().map_err(TlsError::Authorities)?;
    let verifier = Trust::Known(certificates(authorities, "ca")?, usual);
    let mut config = client_config(authorities)?;
    Arc::make_mut(&mut config).dangerous().set_certificate_verifier(Arc::new(verifier));
    Ok(config)
}

/// Whom a client trusts.
#[derive(Debug)]
pub(crate) enum Trust {
    /// The CA with this fingerprint.
    Ca(Fingerprint),
    /// A server with one of these certificates, and whatever the usual verifier accepts.
    Known(Vec<CertificateDer<'static>>, Arc<WebPkiServerVerifier>),
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Trust::Ca(ca) => {
                let other =
                    "its CA does not have the fingerprint of the URL, so it is of another cluster";
                let authority = between.iter().find(|one| Fingerprint::of(one) == *ca);
                verify_by(
                    authority.ok_or(Error::General(other.into()))?,
                    (own, between),
                    name,
                    now,
                )?;
            }
            // The handshake then proves that the server has this certificate's key.
            Trust::Known(known, _) if known.iter().any(|known| known == own) => {}
            Trust::Known(_, usual) => {
                _ = usual.verify_server_cert(own, between, name, ocsp, now)?
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &provider().signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &provider().signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
