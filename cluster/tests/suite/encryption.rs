//! Tests of encrypted links and the peers that they reject.

use crate::common::{Plan, Subject, Wire, member, on_loopback, plans};
use quorate_protocol::NodeId;
use quorate_tls::{Authority, Credentials, Encryption, KeyPair, Tls};

/// Returns encryption settings with a certificate for `node`.
fn encryption(
    (authority, kept): &(Authority, KeyPair),
    node: u32,
    is_required: bool,
) -> Option<Encryption> {
    let pair = authority.issue(NodeId(node), &[], 1).unwrap();
    let credentials = Credentials {
        authorities: kept.certificate.clone().into_bytes(),
        certificate: pair.certificate.into_bytes(),
        key: pair.key.into_bytes(),
    };
    let tls = Tls::from_credentials(NodeId(node), credentials).unwrap();
    Some(Encryption::new(tls, is_required).unwrap())
}

/// Starts n1 and n2 with these encryption settings.
fn two(one: Option<Encryption>, other: Option<Encryption>) -> [Subject; 2] {
    let mut encryptions = [one, other].into_iter();
    plans().map(|(plan, listen, _)| {
        Plan { encryption: encryptions.next().unwrap(), ..plan }.start(listen)
    })
}

/// Sends more data than fits in one read, in both directions.
async fn exchange(a: &mut Subject, b: &mut Subject) {
    a.event().await;
    b.event().await;
    for size in [1, 100_000, 20 << 20, 5] {
        a.send(b.id, vec![7; size]);
        b.send(a.id, vec![8; size]);
        assert!(a.receive().await.1 == vec![8; size] && b.receive().await.1 == vec![7; size]);
    }
}

#[test]
fn nodes_encrypt_as_soon_as_both_can() {
    on_loopback(async |logs| {
        let authority = Authority::generate().unwrap();
        for (one, other) in [(true, true), (true, false), (false, false)] {
            let [mut a, mut b] =
                two(encryption(&authority, 1, one), encryption(&authority, 2, other));
            exchange(&mut a, &mut b).await;
        }
        assert_eq!(logs.count("not encrypted"), 0);
        let [mut a, mut b] = two(encryption(&authority, 1, false), None);
        exchange(&mut a, &mut b).await;
        assert_eq!(logs.count("the link to n2 is not encrypted"), 1);
    });
}

#[test]
fn node_that_requires_tls_rejects_plaintext_peers() {
    on_loopback(async |logs| {
        let authority = Authority::generate().unwrap();
        let [a, b] = two(encryption(&authority, 1, true), None);
        logs.wait_for("n1 takes encrypted links only, and n2 does not encrypt").await;
        drop((a, b));
        // n2 uses a different certificate authority.
        let [mut a, _b] = two(
            encryption(&authority, 1, true),
            encryption(&Authority::generate().unwrap(), 2, true),
        );
        logs.wait_for("UnknownIssuer").await;
        assert!(a.events.try_recv().is_err(), "they are not linked");
        // A raw plaintext connection.
        let mut wire = Wire::connect(a.address).await;
        wire.hello("alpha", member(2), 1).await;
        let refusal = wire.next().await.unwrap();
        assert!(refusal.contains("[tls]"), "{refusal}");
        assert_eq!(wire.next().await, None);
    });
}

/// A certificate authenticates only the node that it names.
#[test]
fn certificate_authenticates_only_the_node_that_it_names() {
    on_loopback(async |logs| {
        let authority = Authority::generate().unwrap();
        let third = encryption(&authority, 3, true);
        let [_a, _b] = two(encryption(&authority, 1, true), third);
        logs.wait_for("n1 received a certificate that does not belong to n2").await;
        logs.wait_for("no link to n2").await;
    });
}
