//! What a pod asks its API server: its StatefulSet, the other pods, and its machine's zone.

use std::{env, fs, io, path::Path};

use serde_json::Value as Json;

use crate::http::{self, Server};

/// Where Kubernetes mounts a pod's credentials.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const ZONE: &str = "topology.kubernetes.io/zone";

/// Why a pod has no answer of the API server.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A variable of the pod is missing or malformed.
    #[error("{0} is missing or wrong: this command runs in the pods of Quorate's Helm chart")]
    Variable(&'static str),
    /// The credentials cannot be read.
    #[error("{ACCOUNT} cannot be read: {0}")]
    Account(#[from] io::Error),
    /// The API server's CA is invalid.
    #[error("{ACCOUNT}: {0}")]
    Ca(#[from] quorate_tls::TlsError),
    /// The request has failed.
    #[error("the API server {0}")]
    Request(#[from] http::Error),
}

impl Error {
    /// Whether the API server has refused the pod, or lacks what it asks for.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Error::Request(http::Error::Status(_, 401 | 403 | 404, _)))
    }
}

/// The pod in which this process runs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Pod {
    /// The name of its StatefulSet.
    pub set: String,
    /// Its number there, from 0.
    pub ordinal: u32,
    namespace: String,
}

fn variable(name: &'static str) -> Result<String, Error> {
    env::var(name).map_err(|_| Error::Variable(name))
}

fn get(path: &str) -> Result<Json, Error> {
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    let host =
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    // The token is renewed in its file.
    let token = fs::read_to_string(Path::new(ACCOUNT).join("token"))?;
    let tls = quorate_tls::client_config(&fs::read(Path::new(ACCOUNT).join("ca.crt"))?)?;
    let authorization = Some(format!("Bearer {}", token.trim()));
    Ok(Server { host, tls: Some(tls), authorization, is_debug_port: false }.get(path)?)
}

impl Pod {
    /// Reads `POD_NAME` and `POD_NAMESPACE`.
    pub fn of_environment() -> Result<Pod, Error> {
        let name = variable("POD_NAME")?;
        let parts =
            name.rsplit_once('-').and_then(|(set, number)| Some((set, number.parse().ok()?)));
        let (set, ordinal) = parts.ok_or(Error::Variable("POD_NAME"))?;
        Ok(Pod { set: set.into(), ordinal, namespace: variable("POD_NAMESPACE")? })
    }

    /// Returns the host name of a pod of the set, whose headless Service is `SET-nodes`.
    pub fn host(&self, ordinal: u32) -> String {
        let Pod { set, namespace, .. } = self;
        format!("{set}-{ordinal}.{set}-nodes.{namespace}.svc")
    }

    /// Returns the names under which clients reach the Service `SET`.
    pub fn service_names(&self) -> Vec<String> {
        let Pod { set, namespace, .. } = self;
        let domains =
            ["", ".svc", ".svc.cluster.local"].map(|end| format!("{set}.{namespace}{end}"));
        domains.into_iter().chain([set.clone()]).collect()
    }

    /// Returns how many pods the set should have; 0 if it is being deleted.
    pub fn replicas(&self) -> Result<u32, Error> {
        let set =
            get(&format!("/apis/apps/v1/namespaces/{}/statefulsets/{}", self.namespace, self.set))?;
        let replicas = set["spec"]["replicas"].as_u64().unwrap_or(1) as u32;
        Ok(if set["metadata"]["deletionTimestamp"].is_null() { replicas } else { 0 })
    }

    /// Returns the zone of the machine in `NODE_NAME`, if that is set.
    pub fn zone(&self) -> Result<Option<String>, Error> {
        let Ok(name) = variable("NODE_NAME") else { return Ok(None) };
        let node = get(&format!("/api/v1/nodes/{name}"))?;
        Ok(node["metadata"]["labels"][ZONE].as_str().filter(|it| !it.is_empty()).map(String::from))
    }

    /// Returns the ordinal of the pod whose deletion came first, among the `replicas` that stay in the set.
    pub fn first_to_stop(&self, replicas: u32) -> Result<Option<u32>, Error> {
        let selector = format!(
            "app.kubernetes.io%2Fname%3Dquorate,app.kubernetes.io%2Finstance%3D{}",
            self.set
        );
        let pods =
            get(&format!("/api/v1/namespaces/{}/pods?labelSelector={selector}", self.namespace))?;
        let deleted = pods["items"].as_array().into_iter().flatten().filter_map(|pod| {
            let ordinal =
                pod["metadata"]["name"].as_str()?.rsplit_once('-')?.1.parse::<u32>().ok()?;
            // The times are in UTC, so their texts sort like them.
            (ordinal < replicas)
                .then_some((pod["metadata"]["deletionTimestamp"].as_str()?, ordinal))
        });
        Ok(deleted.min().map(|(_, ordinal)| ordinal))
    }
}
