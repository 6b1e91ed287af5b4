//! Tests which credentials a node starts with and which its peers accept.

use quorate_protocol::NodeId;
use quorate_tls::{Authority, Credentials, KeyPair, Tls, is_for};
use rcgen::{CertificateParams, DnType};
use rustls::pki_types::{CertificateDer, pem::PemObject};

fn credentials(authority: &Authority, kept: &KeyPair, node: u32) -> Credentials {
    let pair = authority.issue(NodeId(node), &["10.0.0.1".into(), "db".into()], 1).unwrap();
    Credentials {
        authorities: kept.certificate.clone().into_bytes(),
        certificate: pair.certificate.into_bytes(),
        key: pair.key.into_bytes(),
    }
}

#[test]
fn node_starts_only_with_credentials_that_its_peers_accept() {
    let (authority, kept) = Authority::generate().unwrap();
    let (other, other_kept) = Authority::generate().unwrap();
    let own = credentials(&authority, &kept, 2);
    let tls = Tls::from_credentials(NodeId(2), own.clone()).unwrap();
    assert!(!tls.replace_credentials(own.clone()).unwrap(), "they are the same");
    // Use encodings that Windows may produce.
    let text =
        |pem: &[u8]| format!("\u{feff}{}", String::from_utf8_lossy(pem).replace('\n', "\r\n"));
    let wide = |pem: &[u8]| text(pem).encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (authorities, certificate) = (wide(&own.authorities), text(&own.certificate).into());
    let saved = Credentials { authorities, certificate, key: wide(&own.key) };
    assert!(tls.replace_credentials(saved).unwrap());
    let with = |change: fn(&mut Credentials, &Credentials), from: &Credentials| {
        let mut changed = own.clone();
        change(&mut changed, from);
        Tls::from_credentials(NodeId(2), changed).err().unwrap().to_string()
    };
    let third = credentials(&authority, &kept, 3);
    let foreign = credentials(&other, &other_kept, 2);
    for (error, says) in [
        (with(|own, _| own.authorities = b"no PEM".to_vec(), &third), "the ca file holds no"),
        (with(|own, _| own.key = vec![], &third), "the key cannot be read"),
        (with(|own, third| own.key = third.key.clone(), &third), "certificate cannot be used"),
        (with(|own, third| *own = third.clone(), &third), "must have the name n2.quorate"),
        (with(|own, it| own.certificate = it.certificate.clone(), &foreign), "UnknownIssuer"),
    ] {
        assert!(error.contains(says), "{says}: {error}");
    }
    assert!(tls.replace_credentials(third).is_err());
    assert!(tls.replace_credentials(foreign).unwrap());
}

/// A CA restored from its key issues certificates that the original CA certificate verifies.
#[test]
fn restored_ca_issues_certificates_that_the_original_ca_verifies() {
    let (_, kept) = Authority::generate().unwrap();
    let again = Authority::from_key(&kept.key).unwrap();
    let own = credentials(&again, &kept, 7);
    let certificate = CertificateDer::from_pem_slice(&own.certificate).unwrap();
    assert!(is_for(&certificate, NodeId(7)) && !is_for(&certificate, NodeId(1)));
    Tls::from_credentials(NodeId(7), own).unwrap();
    assert!(Authority::from_key("no key").is_err());
    assert!(again.issue(NodeId(1), &["not a name".into()], 1).is_err());
}

#[test]
fn ca_whose_name_repeats_an_attribute_issues_certificates() {
    let (key, mut params) = (rcgen::KeyPair::generate().unwrap(), CertificateParams::default());
    params.distinguished_name.push(DnType::OrganizationalUnitName, "IT");
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 11]), "Db");
    let own =
        KeyPair { certificate: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() };
    // Its certificate need not come first.
    let both = Authority::generate().unwrap().1.certificate + &own.certificate;
    let loaded = Authority::from_pem(both.as_bytes(), own.key.as_bytes()).unwrap();
    Tls::from_credentials(NodeId(1), credentials(&loaded, &own, 1)).unwrap();
}

#[test]
fn successor_is_accepted_by_who_trusts_the_former_ca_but_not_the_reverse() {
    let load = |pair: &KeyPair| {
        Authority::from_pem(pair.certificate.as_bytes(), pair.key.as_bytes()).unwrap()
    };
    let former = Authority::generate().unwrap().1;
    let next = load(&former).successor().unwrap();
    let is_accepted = |issuer, trusted| {
        Tls::from_credentials(NodeId(1), credentials(&load(issuer), trusted, 1)).is_ok()
    };
    assert!(
        is_accepted(&next, &next) && is_accepted(&next, &former) && !is_accepted(&former, &next)
    );
}
