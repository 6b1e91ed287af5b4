//! Credentials are renewed. A mock on loopback plays the bucket and the token service, and is the proxy for any other address.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    process::Stdio,
    sync::{Arc, Mutex},
    thread,
};

use super::Place;
use crate::common::{Cluster, NodeProcess, pause, quorate, run, wait_until};

#[derive(Default)]
struct Mock {
    objects: BTreeMap<String, Vec<u8>>,
    /// Only the key and the web identity token of this generation are valid.
    generation: u32,
    is_frozen: bool,
    /// The requests for other addresses.
    strays: Vec<String>,
}

impl Mock {
    fn answer(&mut self, method: &str, target: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let error =
            |status, code| (status, format!("<Error><Code>{code}</Code></Error>").into_bytes());
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let form = if method == "POST" { &body } else { query.as_bytes() };
        let fields =
            BTreeMap::<String, String>::from_iter(url::form_urlencoded::parse(form).into_owned());
        let (field, number) =
            (|name: &str| fields.get(name).map_or("", String::as_str), self.generation);
        let name = path.strip_prefix("/bucket/").unwrap_or_default();
        match method {
            _ if !path.starts_with('/') => {
                self.strays.push(target.into());
                error(403, "Stray")
            }
            "POST"
                if [field("WebIdentityToken"), field("RoleArn")]
                    == [&format!("jwt{number}")[..], "role"] =>
            {
                let session = format!(
                    "<SessionToken>token{number}</SessionToken><SecretAccessKey>s</SecretAccessKey>"
                );
                (
                    200,
                    format!(
                        "<Credentials>{session}<AccessKeyId>key{number}</AccessKeyId></Credentials>"
                    )
                    .into(),
                )
            }
            _ if !field("X-Amz-Credential").starts_with(&format!("key{number}/")) => {
                error(400, "ExpiredToken")
            }
            _ if field("X-Amz-Security-Token") != format!("token{number}") => {
                error(400, "InvalidToken")
            }
            "PUT" => {
                (200, self.objects.insert(name.into(), body).map(|_| vec![]).unwrap_or_default())
            }
            "DELETE" => (200, self.objects.remove(name).map(|_| vec![]).unwrap_or_default()),
            _ if name.is_empty() => (200, self.list(field("prefix")).into()),
            _ => {
                self.objects.get(name).map_or(error(404, "NoSuchKey"), |bytes| (200, bytes.clone()))
            }
        }
    }

    fn list(&self, prefix: &str) -> String {
        let names =
            self.objects.keys().filter_map(|name| name.strip_prefix(prefix)?.split('/').next());
        let names = Vec::from_iter(names.map(|name| {
            format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
        }));
        format!(
            "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{}</ListBucketResult>",
            names.concat()
        )
    }
}

fn serve(mut stream: TcpStream, mock: &Mutex<Mock>) -> Option<()> {
    let mut input = BufReader::new(stream.try_clone().ok()?);
    loop {
        let head = Vec::from_iter(
            input.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()),
        );
        let length =
            head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let (mut body, mut words) = (vec![0; length.unwrap_or(0)], head.first()?.split(' '));
        input.read_exact(&mut body).ok()?;
        while mock.lock().unwrap().is_frozen {
            pause(50);
        }
        let (status, body) = mock.lock().unwrap().answer(words.next()?, words.next()?, body);
        let head = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n", body.len());
        stream.write_all(&[head.as_bytes(), &body].concat()).ok()?;
    }
}

/// Returns a mock, and the variables that lead to it.
fn mock() -> (Arc<Mutex<Mock>>, Vec<(&'static str, String)>) {
    let (listener, mock) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Mock>>::default());
    let (url, shared) = (format!("http://{}", listener.local_addr().unwrap()), mock.clone());
    thread::spawn(move || {
        for (stream, mock) in listener.incoming().flatten().zip(std::iter::repeat(shared)) {
            thread::spawn(move || serve(stream, &mock));
        }
    });
    (
        mock,
        vec![
            ("AWS_ENDPOINT_URL", url.clone()),
            ("ALL_PROXY", url),
            ("NO_PROXY", "127.0.0.1".into()),
        ],
    )
}

fn node_with(variables: &[(&'static str, String)]) -> Cluster {
    let mut cluster = Cluster::new(1).fixed("the node has its own variables");
    let mut node = quorate();
    node.args(["node", "--config"])
        .arg(cluster.config_file(0))
        .env_clear()
        .envs(variables.to_vec());
    cluster.running[0] = Some(NodeProcess {
        child: node.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap(),
    });
    cluster.wait_ready();
    cluster
}

#[test]
fn credentials_are_renewed_from_a_file_and_for_a_web_identity() {
    for variable in ["AWS_SHARED_CREDENTIALS_FILE", "AWS_WEB_IDENTITY_TOKEN_FILE"] {
        let ((mock, mut variables), dir) = (mock(), tempfile::TempDir::new().unwrap());
        let file = dir.path().join("credentials");
        variables.extend([(variable, file.display().to_string()), ("AWS_ROLE_ARN", "role".into())]);
        let write = |number: u32| {
            let keys = format!(
                "aws_access_key_id = key{number}\naws_secret_access_key = s\naws_session_token = token{number}"
            );
            let text = if variable.contains("WEB") {
                format!("jwt{number}\n")
            } else {
                format!("[default]\n{keys}")
            };
            fs::write(&file, text).unwrap();
        };
        write(0);
        let (cluster, place) =
            (node_with(&variables), Place { name: "s3://bucket/prefix".into(), variables });
        place.start(&cluster, "--no-encryption");
        for number in 1..3 {
            mock.lock().unwrap().generation = number;
            let problem =
                || Some(place.status(cluster.resp(0))["problems"][0].as_str()?.to_string());
            assert!(wait_until("the old credentials fail", problem).contains("ExpiredToken"));
            write(number);
            place.await_now(cluster.resp(0));
        }
        place.done("verify PLACE");
        assert_eq!(mock.lock().unwrap().strays, [""; 0]);
    }
}

#[test]
fn credentials_are_not_looked_for_and_a_silent_bucket_is_named() {
    let ((mock, mut variables), home) = (mock(), tempfile::TempDir::new().unwrap());
    fs::create_dir(home.path().join(".aws")).unwrap();
    fs::write(
        home.path().join(".aws/credentials"),
        "[default]\naws_access_key_id=a\naws_secret_access_key=b",
    )
    .unwrap();
    variables.push(("HOME", home.path().display().to_string()));
    let cluster = node_with(&variables);
    crate::growth::await_level(cluster.debug(0));
    let start_with = |flags: &[&str], variables: &[(&str, String)]| {
        let words =
            ["archive", "start", "s3://bucket/prefix", "--node", &cluster.resp(0).to_string()];
        run(quorate().args(words).args(flags).env_clear().envs(variables.to_vec()))
    };
    let start = |variables: &[(&str, String)]| start_with(&["--no-encryption"], variables);
    let (code, _, said) = start(&variables);
    assert!(code == Some(2) && said.contains("S3 needs credentials"), "{said}");
    variables.push(("AWS_SHARED_CREDENTIALS_FILE", "/only/here".into()));
    let (code, _, said) = start(&variables);
    assert!(code == Some(1) && said.contains("the node has no credentials"), "{said}");
    let fixed = [
        ("AWS_ACCESS_KEY_ID", "key0"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
        ("AWS_SESSION_TOKEN", "token0"),
    ];
    variables.extend(fixed.map(|(name, value)| (name, value.into())));
    let (code, _, said) = start_with(&[], &variables);
    assert!(code == Some(2) && said.contains("an archive in a bucket needs a key"), "{said}");
    assert!(mock.lock().unwrap().objects.is_empty());
    let (code, _, said) = start(&variables);
    assert!(code == Some(0) && said.contains("AWS_SESSION_TOKEN will expire"), "{said}");

    mock.lock().unwrap().is_frozen = true;
    let place = Place { name: String::new(), variables };
    let problem = wait_until("a problem", || {
        Some(place.status(cluster.resp(0))["problems"][0].as_str()?.to_string())
    });
    assert!(problem.contains("s3://bucket/prefix does not take"), "{problem}");
    assert_eq!(mock.lock().unwrap().strays, [""; 0]);
}
