//! Trust in a server whose certificate is its own authority, as `openssl req -x509` makes it.

use std::sync::Arc;

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use crate::{
    TlsError,
    credentials::{certificates, client_config, provider, roots},
};

/// Like [`client_config`], but also trusts a server that presents one of these certificates itself, under any name.
///
/// # Errors
/// The certificates are invalid.
pub fn client_config_with_self_signed(authorities: &[u8]) -> Result<Arc<ClientConfig>, TlsError> {
    let usual = WebPkiServerVerifier::builder_with_provider(roots(authorities)?, provider());
    let usual = usual.build().map_err(TlsError::Authorities)?;
    let verifier = Verifier { known: certificates(authorities, "ca")?, usual };
    let mut config = client_config(authorities)?;
    Arc::make_mut(&mut config).dangerous().set_certificate_verifier(Arc::new(verifier));
    Ok(config)
}

#[derive(Debug)]
struct Verifier {
    known: Vec<CertificateDer<'static>>,
    usual: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The handshake then proves that the server has this certificate's key.
        match self.known.iter().any(|known| known == own) {
            true => Ok(ServerCertVerified::assertion()),
            false => self.usual.verify_server_cert(own, between, name, ocsp, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
