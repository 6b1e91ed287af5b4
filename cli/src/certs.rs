//! `quorate certs`: the certificates that a cluster needs to encrypt its connections.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args as ClapArgs;
use quorate_persistence::write_file;
use quorate_protocol::NodeId;
use quorate_tls::{Authority, KeyPair, LOCAL_HOSTS};
use serde_json::json;

use crate::exit::{Done, Failure, print};
use crate::setup::disk;

/// The default validity of certificates.
const DAYS: u32 = 365;

/// `quorate certs`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// Nodes with their host names and addresses, such as 2=10.0.0.2,db2.example.com [default:
    /// nodes 1 to 3 on this machine]
    #[arg(value_name = "NODE=HOST,..")]
    nodes: Vec<Node>,
    /// Output directory. An existing CA there is reused, to add nodes or renew certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Days until the certificates expire
    #[arg(long, value_name = "N", default_value_t = DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// A node and its host names.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Node {
    number: u32,
    hosts: Vec<String>,
}

impl FromStr for Node {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Node, Failure> {
        let (number, hosts) = text.split_once('=').unwrap_or((text, ""));
        let number = number.parse().ok().filter(|number| (1..=NodeId::NUMBER_MAX).contains(number));
        let number =
            number.ok_or(Failure::usage("a node's number comes first, as in 2=10.0.0.2"))?;
        let hosts = hosts.split(',').map(|host| host.trim_matches(['[', ']']).to_string());
        Ok(Node { number, hosts: hosts.filter(|host| !host.is_empty()).collect() })
    }
}

/// Runs `quorate certs`.
pub(crate) fn run(args: Args) -> Done {
    let Args { nodes, dir, days, json } = args;
    let nodes = match nodes.is_empty() {
        true => (1..=3).map(|number| Node { number, hosts: vec![] }).collect(),
        false => nodes,
    };
    fs::create_dir_all(&dir).map_err(|error| disk(&dir, &error))?;
    let authority = authority(&dir)?;
    let mut files = vec![];
    for Node { number, hosts } in &nodes {
        let own = LOCAL_HOSTS.iter().map(|host| (*host).to_string());
        let hosts: Vec<String> = hosts.iter().cloned().chain(own).collect();
        let signed = authority.issue(NodeId(*number), &hosts, days).map_err(Failure::usage)?;
        let name = dir.join(format!("n{number}"));
        write(&name, &signed)?;
        files.push(name);
    }

    let ca = dir.join("ca.crt");
    let node = |(node, file): (&Node, &PathBuf)| {
        json!({ "node": node.number, "certificate": file.with_extension("crt"),
                        "key": file.with_extension("key") })
    };
    let listed: Vec<_> = nodes.iter().zip(&files).map(node).collect();
    let answer = json!({ "ca": ca, "nodes": listed, "days": days });
    // The files are written, even if the output is closed.
    let _ = print(json, &answer, &instructions(&dir, &nodes, days));
    Ok(())
}

/// Creates the missing node certificates of a local cluster.
pub(crate) fn of_local(dir: &Path, nodes: u16) -> Result<(), Failure> {
    fs::create_dir_all(dir).map_err(|error| disk(dir, &error))?;
    let authority = authority(dir)?;
    for number in 1..=nodes {
        let name = dir.join(format!("n{number}"));
        if !name.with_extension("crt").exists() {
            let hosts = LOCAL_HOSTS.map(str::to_string);
            let signed = authority.issue(NodeId(number.into()), &hosts, DAYS);
            write(&name, &signed.map_err(Failure::usage)?)?;
        }
    }
    Ok(())
}

fn instructions(dir: &Path, nodes: &[Node], days: u32) -> String {
    let number = nodes[0].number;
    let names: Vec<String> = nodes.iter().map(|node| format!("n{}", node.number)).collect();
    format!(
        "{} has certificates for {}, valid for {days} days.\n\
         \n\
         Copy ca.crt, n{number}.crt and n{number}.key to the machine of node {number}, and so on. Keep ca.key \
         secret: anyone who has it can impersonate a node.\n\
         \n\
         Then add to each node.toml:\n\
         \n\
         [tls]\n\
         ca = \"ca.crt\"\n\
         certificate = \"n{number}.crt\"\n\
         key = \"n{number}.key\"",
        dir.display(),
        names.join(", "),
    )
}

/// Loads the certificate authority in `dir`, or creates one.
fn authority(dir: &Path) -> Result<Authority, Failure> {
    let (certificate, key) = (dir.join("ca.crt"), dir.join("ca.key"));
    match (certificate.exists(), fs::read_to_string(&key)) {
        (true, Ok(text)) => {
            Authority::from_pem(&fs::read(&certificate).unwrap_or_default(), text.as_bytes())
                .map_err(|error| {
                    Failure::usage(format!("{} is not a valid key: {error}", key.display()))
                })
        }
        (false, Err(error)) if error.kind() == io::ErrorKind::NotFound => {
            let (authority, kept) = Authority::generate().map_err(Failure::refused)?;
            write(&dir.join("ca"), &kept)?;
            Ok(authority)
        }
        (_, Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(disk(&key, &error)),
        _ => Err(Failure::usage(format!(
            "{} has only one of ca.crt and ca.key: restore the missing file, or choose another --dir",
            dir.display()
        ))),
    }
}

/// Writes a certificate and its key, which only its owner may read.
fn write(name: &Path, pair: &KeyPair) -> Result<(), Failure> {
    for (extension, text, mode) in [("key", &pair.key, 0o600), ("crt", &pair.certificate, 0o644)] {
        let path = name.with_extension(extension);
        write_file(&path, text.as_bytes(), mode, None).map_err(|error| disk(&path, &error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_argument_parses_as_a_number_and_host_names() {
        let node = |text: &str| text.parse::<Node>();
        let hosts = vec!["10.0.0.2".to_string(), "::1".into()];
        assert_eq!(node("2=10.0.0.2,[::1]"), Ok(Node { number: 2, hosts }));
        assert_eq!(node("7"), Ok(Node { number: 7, hosts: vec![] }));
        for wrong in ["10.0.0.2", "0=x", "=x", ""] {
            assert!(node(wrong).unwrap_err().text.contains("2=10.0.0.2"), "{wrong}");
        }
    }
}
