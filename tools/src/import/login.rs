//! The address of a Redis server, and how to log in there.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use clap::Args as ClapArgs;
use percent_encoding::percent_decode_str;
use quorate_client::DirectConnection;
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};
use url::Url;

use super::{
    error::{BoxedError, Fatal, Interruption, Stop},
    info::{Info, ask, info},
};
use crate::remote::Client;

/// The same as Redis' replication timeout.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for a server that the import does not depend on.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default, ClapArgs)]
pub(super) struct TlsArgs {
    /// The certificate authorities to trust for rediss://, or the server's own certificate
    #[arg(long, value_name = "FILE", default_value = "/etc/ssl/certs/ca-certificates.crt")]
    source_ca: PathBuf,
    /// A client certificate for rediss://, which Redis demands by default
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
}

impl TlsArgs {
    fn config(&self) -> Result<Arc<ClientConfig>, BoxedError> {
        let read = |path: &Path| fs::read(path).map_err(|error| Fatal::of_file(path, error));
        let mut config = quorate_tls::client_config_with_self_signed(&read(&self.source_ca)?)?;
        if let (Some(certificate), Some(key)) = (&self.source_cert, &self.source_key) {
            let chain =
                CertificateDer::pem_slice_iter(&read(certificate)?).collect::<Result<_, _>>()?;
            let key = CertifiedKey::from_der(
                chain,
                PrivateKeyDer::from_pem_slice(&read(key)?)?,
                config.crypto_provider(),
            )?;
            Arc::make_mut(&mut config).client_auth_cert_resolver =
                Arc::new(SingleCertAndKey::from(key));
        }
        Ok(config)
    }
}

pub(super) struct Login {
    address: String,
    user: Option<Vec<u8>>,
    password: Option<Vec<u8>>,
    sentinel_password: Option<Vec<u8>>,
    /// The master's name at the Sentinels.
    master_name: Option<String>,
    tls: Option<Arc<ClientConfig>>,
}

impl Login {
    /// Parses the source's URL. Errors never include the URL, since it may hold a password.
    pub(super) fn parse(
        url: &str,
        master_name: Option<String>,
        tls: &TlsArgs,
    ) -> Result<Login, Fatal> {
        let url = Url::parse(url)
            .ok()
            .filter(|url| ["", "/", "/0"].contains(&url.path()))
            .ok_or(Fatal::InvalidUrl)?;
        let tls = match url.scheme() {
            "redis" | "valkey" => None,
            "rediss" | "valkeys" => Some(tls.config().map_err(Fatal::Tls)?),
            _ => return Err(Fatal::InvalidUrl),
        };
        let decode = |text| percent_decode_str(text).collect::<Vec<u8>>();
        let variable = |name| {
            std::env::var_os(name)
                .filter(|text| !text.is_empty())
                .map(|text| text.into_encoded_bytes())
        };
        let user = Some(decode(url.username())).filter(|user| !user.is_empty());
        let password = url.password().map(decode).or_else(|| variable("REDISCLI_AUTH"));
        Ok(Login {
            address: format!(
                "{}:{}",
                url.host_str().ok_or(Fatal::InvalidUrl)?,
                url.port().unwrap_or(6379)
            ),
            user,
            password,
            sentinel_password: variable("SENTINEL_AUTH"),
            master_name,
            tls,
        })
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn master_name(&self) -> Option<&str> {
        self.master_name.as_deref()
    }

    /// Connects to a server of the source.
    pub(super) fn connect(&self, address: &str) -> Result<Client, Stop> {
        self.open(address, TIMEOUT, self.user.as_deref(), self.password.as_deref())
    }

    /// Connects to a server or a Sentinel, and reads its INFO.
    pub(super) fn probe(&self, address: &str, timeout: Duration) -> Result<(Client, Info), Stop> {
        let attempt = |user, password| {
            let mut client = self.open(address, timeout, user, password)?;
            info(&mut client, "default").map(|info| (client, info))
        };
        match attempt(self.user.as_deref(), self.password.as_deref()) {
            // A Sentinel often has another password than its servers, or none.
            Err(stop @ Stop::Fatal(_)) => {
                let second = attempt(None, self.sentinel_password.as_deref());
                second.ok().filter(|(_, info)| info.is_sentinel()).ok_or(stop)
            }
            result => result,
        }
    }

    fn open(
        &self,
        address: &str,
        timeout: Duration,
        user: Option<&[u8]>,
        password: Option<&[u8]>,
    ) -> Result<Client, Stop> {
        let open = async {
            let connection = DirectConnection::open(address, CONNECT_TIMEOUT).await?;
            match &self.tls {
                Some(config) => {
                    tokio::time::timeout(CONNECT_TIMEOUT, connection.encrypt(config.clone()))
                        .await?
                }
                None => io::Result::Ok(connection),
            }
        };
        let mut client = Client::over(address, timeout, open)
            .map_err(|error| Interruption::Unreachable { address: address.into(), error })?;
        if let (Some(word), None) = (user, password) {
            // To redis-cli, a single word before the `@` is the password. If it is not, the next command says so.
            let _ = ask(&mut client, &[b"AUTH", word]);
        }
        if let Some(password) = password {
            let args: Vec<&[u8]> =
                [Some(&b"AUTH"[..]), user, Some(password)].into_iter().flatten().collect();
            ask(&mut client, &args)?;
        }
        Ok(client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_url_is_parsed_into_address_and_login() {
        let login = Login::parse("redis://me:p%40ss@[::1]", None, &TlsArgs::default()).unwrap();
        assert_eq!(login.address, "[::1]:6379");
        assert_eq!((login.user, login.password), (Some(b"me".into()), Some(b"p@ss".into())));
        for url in ["redis://:secret@localhost/3", "http://:secret@localhost", "redis://:secret@"] {
            let failure = Login::parse(url, None, &TlsArgs::default()).err().unwrap();
            assert!(!failure.to_string().contains("secret"));
        }
    }
}
