//! A real S3 service on loopback, behind a proxy that can answer with errors.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
};

use quorate_archive::{Bucket, Place as _, S3};
use quorate_test_support::servers::seaweedfs;
use serde_json::json;
use tempfile::TempDir;

use super::Place;
use crate::common::{NodeProcess, free_address, pause, wait_until};

const KEY_ID: &str = "test-key";
const SECRET: &str = "test-secret";
const PORTS: [&str; 8] = [
    "s3.port",
    "s3.port.grpc",
    "master.port",
    "master.port.grpc",
    "volume.port",
    "volume.port.grpc",
    "filer.port",
    "filer.port.grpc",
];

#[derive(Default)]
struct Proxy {
    is_failing: AtomicBool,
    is_closed: AtomicBool,
    requests: AtomicU64,
    errors: AtomicU64,
}

pub(super) struct Service {
    process: Option<NodeProcess>,
    program: PathBuf,
    dir: TempDir,
    addresses: [SocketAddr; 8],
    endpoint: SocketAddr,
    proxy: Arc<Proxy>,
}

impl Service {
    /// Returns `None` if the test is skipped.
    pub(super) fn started() -> Option<Service> {
        let (program, dir) = (seaweedfs(env!("CARGO_TARGET_TMPDIR"))?, TempDir::new().unwrap());
        let user = json!({ "name": "test", "credentials": [{ "accessKey": KEY_ID, "secretKey": SECRET }], "actions": ["Admin"] });
        fs::write(dir.path().join("s3.json"), json!({ "identities": [user] }).to_string()).unwrap();
        let (listener, addresses) =
            (TcpListener::bind(free_address()).unwrap(), PORTS.map(|_| free_address()));
        let (endpoint, proxy) = (listener.local_addr().unwrap(), Arc::<Proxy>::default());
        let shared = proxy.clone();
        thread::spawn(move || {
            for client in
                listener.incoming().flatten().take_while(|_| !shared.is_closed.load(SeqCst))
            {
                let shared = shared.clone();
                thread::spawn(move || shared.relay(client, addresses[0]));
            }
        });
        let mut service = Service { process: None, program, dir, addresses, endpoint, proxy };
        service.start();
        Some(service)
    }

    pub(super) fn start(&mut self) {
        let mut command = Command::new(&self.program);
        command.current_dir(self.dir.path()).env_clear().env("HOME", self.dir.path());
        command.args(["server", "-dir=.", "-master.telemetry=false"]);
        command.args([
            "-s3",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
            "-master.volumeSizeLimitMB=64",
            "-volume.max=32",
        ]);
        command.args([
            "-master.electionTimeout=1s",
            "-volume.minFreeSpace=0",
            "-volume.preStopSeconds=0",
        ]);
        command.args(
            PORTS
                .iter()
                .zip(self.addresses)
                .map(|(name, address)| format!("-{name}={}", address.port())),
        );
        command.args(["ip", "ip.bind"].map(|name| format!("-{name}={}", self.addresses[0].ip())));
        self.process = Some(NodeProcess {
            child: command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap(),
        });
        // An administrator's first write makes the bucket.
        let files = self.client();
        wait_until("the S3 service takes a file", || {
            pause(200);
            files.put("ready", b"yes").ok()
        });
    }

    /// A client of the bucket, beside the proxy and the archive.
    pub(super) fn client(&self) -> S3 {
        let mut bucket = Bucket::default();
        (bucket.name, bucket.region, bucket.endpoint) =
            ("bucket".into(), "us-east-1".into(), Some(format!("http://{}", self.addresses[0])));
        (bucket.key_id, bucket.secret, bucket.prefix) =
            (KEY_ID.into(), SECRET.into(), "beside it+".into());
        S3::new(&bucket, 1).unwrap()
    }

    pub(super) fn stop(&mut self) {
        let process = self.process.take().unwrap();
        assert!(
            Command::new("kill").arg(process.child.id().to_string()).status().unwrap().success()
        );
        process.wait();
    }

    /// Makes every third request fail, or none. Returns how many have failed so far.
    pub(super) fn set_failing(&self, is_failing: bool) -> u64 {
        self.proxy.is_failing.store(is_failing, SeqCst);
        self.proxy.errors.load(SeqCst)
    }

    pub(super) fn place(&self, secret: Option<&str>) -> Place {
        let variables = vec![
            ("AWS_ENDPOINT_URL", format!("http://{}", self.endpoint)),
            ("AWS_ACCESS_KEY_ID", KEY_ID.into()),
            ("AWS_SECRET_ACCESS_KEY", secret.unwrap_or(SECRET).into()),
        ];
        Place { name: "s3://bucket/some/prefix".into(), variables }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.proxy.is_closed.store(true, SeqCst);
        // This wakes the proxy.
        let _ = TcpStream::connect(self.endpoint);
        self.process = None;
        // The service puts its sockets there, whatever TMPDIR says.
        for file in fs::read_dir("/tmp").into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let is_own =
                |address: &SocketAddr| name.ends_with(&format!("-{}.sock", address.port()));
            if name.starts_with("seaweedfs-") && self.addresses.iter().any(is_own) {
                let _ = fs::remove_file(file.path());
            }
        }
    }
}

impl Proxy {
    fn relay(&self, mut client: TcpStream, service: SocketAddr) -> io::Result<()> {
        let mut service = TcpStream::connect(service)?;
        [&client, &service].into_iter().try_for_each(|stream| stream.set_nodelay(true))?;
        let (mut answers, mut back) = (service.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut answers, &mut back).and(back.shutdown(Shutdown::Both)));
        let mut bytes = vec![0; 64 << 10];
        loop {
            let length = client.read(&mut bytes).unwrap_or(0);
            let is_request = ["PUT /", "GET /", "DELETE /"]
                .iter()
                .any(|start| bytes[..length].starts_with(start.as_bytes()));
            let fails = is_request
                && self.is_failing.load(SeqCst)
                && self.requests.fetch_add(1, SeqCst).is_multiple_of(3);
            if fails {
                let body = "<Error><Code>SlowDown</Code></Error>";
                let status = [503, 500][self.errors.fetch_add(1, SeqCst) as usize % 2];
                write!(
                    client,
                    "HTTP/1.1 {status} No\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                )?;
            }
            if fails || length == 0 {
                return service.shutdown(Shutdown::Both);
            }
            service.write_all(&bytes[..length])?;
        }
    }
}
