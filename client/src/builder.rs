//! Client configuration.

use std::{path::Path, sync::Arc, time::Duration};

use tokio_rustls::rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, pem::PemObject},
};

use crate::{Client, Error, Result, nodes::Settings};

/// The default deadline of a command.
const DEADLINE: Duration = Duration::from_secs(10);
/// The maximum deadline. Nodes discard their cached replies after an hour.
const DEADLINE_MAX: Duration = Duration::from_secs(30 * 60);

/// Configures and connects a [`Client`].
#[must_use = "nothing is connected yet"]
pub struct Builder {
    nodes: String,
    login: Option<(String, String)>,
    tls: Option<Arc<ClientConfig>>,
    deadline: Duration,
}

impl Builder {
    pub(crate) fn new(nodes: &str) -> Builder {
        Builder { nodes: nodes.to_string(), login: None, tls: None, deadline: DEADLINE }
    }

    /// Sets the credentials. If the cluster has only a password, the user is `default`.
    pub fn login(self, user: &str, password: &str) -> Builder {
        Builder { login: Some((user.to_string(), password.to_string())), ..self }
    }

    /// Enables TLS and trusts the certificate authorities in this file (`ca.crt` from `quorate
    /// certs`).
    ///
    /// # Errors
    /// The file cannot be read, or has no certificate.
    pub fn authority_file(self, path: impl AsRef<Path>) -> Result<Builder> {
        let path = path.as_ref();
        let wrong = |why: String| Error::Wrong(format!("{}: {why}", path.display()));
        let mut roots = RootCertStore::empty();
        let certificates = CertificateDer::pem_file_iter(path);
        for certificate in certificates.map_err(|error| wrong(error.to_string()))? {
            let certificate = certificate.map_err(|error| wrong(error.to_string()))?;
            roots.add(certificate).map_err(|error| wrong(error.to_string()))?;
        }
        if roots.is_empty() {
            return Err(wrong("there is no certificate in it".into()));
        }
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| wrong(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Builder { tls: Some(Arc::new(config)), ..self })
    }

    /// Sets the deadline of each command, including retries. The default is 10 s and the maximum is
    /// 30 minutes.
    pub fn deadline(self, deadline: Duration) -> Builder {
        Builder { deadline: deadline.min(DEADLINE_MAX), ..self }
    }

    /// Creates the client and waits until a node answers.
    ///
    /// # Errors
    /// No node answers, or authentication fails.
    pub async fn connect(self) -> Result<Client> {
        let Builder { nodes, login, tls, deadline } = self;
        let addresses = nodes.split(',').map(str::trim).filter(|address| !address.is_empty());
        let addresses: Vec<String> = addresses.map(str::to_string).collect();
        let has_port = |address: &String| {
            address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        };
        if addresses.is_empty() || !addresses.iter().all(has_port) {
            return Err(Error::Wrong(format!(
                "`{nodes}` is not a list such as `10.0.0.1:7001,10.0.0.2:7001`"
            )));
        }
        let client = Client::new(addresses, Settings { login, tls, deadline });
        client.nodes().reach().await?;
        Ok(client)
    }
}
