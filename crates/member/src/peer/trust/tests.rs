//! The rule of the peer port as a table, with certificates that have passed a real handshake.

use super::*;
use crate::peer::dial::Attestation;
use crate::peer::keyring::Keyring;
use quorate_net::socket::{RemoteAddr, Socket};
use quorate_net::tls::test_certificates::{CertificateAuthority, Directory, Leaf, Wanted};
use quorate_net::tls::{ListenerKind, Protocol, TlsDialer, TlsSettings};
use quorate_testing::MemoryDisk;
use tokio::net::UnixStream;

const LISTED: &str = "https://m1.test:2380";
const UNLISTED: &str = "https://app.test:2380";

/// The settings of a port that shows `own`, and asks for certificates of `trusted` unless that is empty.
fn port(directory: &Directory, name: &str, own: &Leaf, trusted: &str) -> TlsSettings {
    TlsSettings {
        cert_file: Some(directory.write(&format!("{name}.crt"), &own.certificate)),
        key_file: Some(directory.write(&format!("{name}.key"), &own.key)),
        trusted_ca_file: (!trusted.is_empty()).then(|| directory.write(&format!("{name}-ca.crt"), trusted)),
        skip_client_san_verification: true,
        ..TlsSettings::default()
    }
}

fn trust(token: &str, peer: &TlsSettings, client: &TlsSettings) -> Trust {
    Trust {
        token: Token::new(token),
        peer_tls: Some(Arc::new(TlsAcceptor::new(ListenerKind::Peer, peer).unwrap())),
        client_tls: Some(Arc::new(TlsAcceptor::new(ListenerKind::Client, client).unwrap())),
        given_urls: Vec::new(),
        verifies_peers: true,
        has_open_listener: false,
        attestations: Attestations::default(),
    }
}

fn caller(trust: &Trust, leaf: &Leaf) -> Caller {
    let directory = Directory::new("caller");
    let settings = TlsSettings { insecure_skip_verify: true, ..port(&directory, "caller", leaf, "") };
    let dialer = TlsDialer::new(&settings, Protocol::Http1).unwrap();

    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let (near, far) = UnixStream::pair().unwrap();
        let accepting =
            trust.peer_tls.as_ref().unwrap().accept(Socket::Unix(far), RemoteAddr::Ip(([127, 0, 0, 1], 1).into()));
        let (accepted, _connected) = tokio::join!(accepting, dialer.connect(Socket::Unix(near), "m1.test"));
        trust.caller(&accepted.expect("TLS lets it in").stream)
    })
}

fn member(url: &str) -> Member {
    Member { id: 1, name: "m1".to_owned(), peer_urls: vec![url.to_owned()], ..Member::default() }
}

/// Names what a caller with this token may do.
fn rights(trust: &Trust, caller: &Caller, token: &str) -> String {
    let (listed, unlisted, token) = (member(LISTED), member(UNLISTED), Token::new(token));
    let (listed_proof, unlisted_proof) = (token.prove(&listed), token.prove(&unlisted));
    let (proof, plain) = (token.prove_id(1), ["http://app.test:2380".to_owned()]);
    let sender = Sender { id: 1, urls: UNLISTED, proof: &proof, signature: "", key: None };
    let claims = [
        ("look", Claim::Public),
        ("speak", Claim::Member(sender)),
        ("reverse", Claim::Reverse(sender)),
        ("rejoin", Claim::Join { sender: &listed, proof: &listed_proof }),
        ("join", Claim::Join { sender: &unlisted, proof: &unlisted_proof }),
        ("exist", Claim::Existence(&plain)),
    ];
    let permitted = claims.iter().filter(|(_, claim)| trust.permit(caller, *claim, &[member(LISTED)]).is_ok());
    permitted.map(|(name, _)| *name).collect::<Vec<_>>().join(" ")
}

fn for_clients_only<'a>(hosts: &'a [&'a str]) -> Wanted<'a> {
    let mut wanted = Wanted::new("app", hosts);
    wanted.usages.remove(0);
    wanted
}

#[test]
fn a_client_certificate_of_a_shared_authority_makes_no_member() {
    let (directory, authority) = (Directory::new("shared"), CertificateAuthority::new("both"));
    let own = authority.sign(&Wanted::new("m1", &["m1.test"]));
    let both = port(&directory, "both", &own, &authority.pem());
    let secret = trust("secret", &both, &both);
    assert_eq!(secret.exposure(), Some(Exposure::SharedCa));

    for (wanted, token, expected) in [
        (for_clients_only(&[]), "guess", "look"),
        (for_clients_only(&["m1.test"]), "guess", "look"),
        (Wanted::new("m1", &[]), "guess", "look"),
        (Wanted::new("app", &["app.test"]), "guess", "look"),
        (Wanted::new("m4", &["app.test"]), "secret", "look speak reverse rejoin join"),
        (for_clients_only(&[]), "secret", "look rejoin join"),
        (Wanted::new("m1", &["m1.test"]), "guess", "look speak reverse rejoin"),
        (Wanted::new("m1", &["*.test"]), "guess", "look speak reverse rejoin"),
    ] {
        let caller = caller(&secret, &authority.sign(&wanted));
        assert_eq!(rights(&secret, &caller, token), expected, "{:?} for {:?}", wanted.usages, wanted.hosts);
    }

    // Another member's table is newer.
    let newcomer = caller(&secret, &authority.sign(&Wanted::new("m4", &["app.test"])));
    secret.attestations.lock().insert(2, Attestation { certificate: None, urls: vec![UNLISTED.to_owned()] });
    assert_eq!(rights(&secret, &newcomer, "guess"), "look speak reverse");
    assert_eq!(secret.permit(&newcomer, Claim::Existence(&[UNLISTED.to_owned()]), &[]), Ok(()));

    for known in ["etcd-cluster", ""] {
        let trust = trust(known, &both, &both);
        assert_eq!(rights(&trust, &caller(&trust, &authority.sign(&for_clients_only(&[]))), known), "look");
    }
}

#[test]
fn an_own_authority_or_an_allowed_name_needs_no_token() {
    // The two CAs have one name, as those of two runs of a script do.
    let (directory, peers, clients) =
        (Directory::new("own"), CertificateAuthority::new("same"), CertificateAuthority::new("same"));
    let peer = port(&directory, "peer", &peers.sign(&Wanted::new("m1", &["m1.test"])), &peers.pem());
    let client = port(&directory, "client", &clients.sign(&Wanted::new("m1", &["m1.test"])), &clients.pem());
    let named = TlsSettings { allowed_common_names: vec!["app".to_owned()], ..peer.clone() };

    for trust in [trust("secret", &peer, &client), trust("secret", &named, &peer)] {
        let caller = caller(&trust, &peers.sign(&for_clients_only(&[])));
        assert_eq!(rights(&trust, &caller, "guess"), "look speak reverse rejoin join exist");
        assert_eq!(trust.exposure(), None);
    }
}

#[test]
fn a_member_at_a_new_host_proves_itself_with_its_key() {
    let (directory, authority) = (Directory::new("moved"), CertificateAuthority::new("both"));
    let port = port(&directory, "peer", &authority.sign(&Wanted::new("m1", &["m1.test"])), &authority.pem());
    let trust = trust("etcd-cluster", &port, &port);
    let [moved, client] =
        ["moved.test", "app.test"].map(|host| caller(&trust, &authority.sign(&Wanted::new("m", &[host]))));
    let Caller::SharedCa(certificate) = &moved else { panic!("the CA signs for clients") };

    let [own, stranger, judge] = [(); 3].map(|()| Keyring::open(Arc::new(MemoryDisk::default()), |_| false));
    judge.learn(1, &own.public_key());
    let permits = |caller, signer: &Keyring, members: &[Member]| {
        let signature = signer.sign(1, certificate);
        let sender = Sender { id: 1, urls: UNLISTED, proof: "", signature: &signature, key: judge.key_of(1) };
        trust.permit(caller, Claim::Member(sender), members).is_ok()
    };

    assert!(permits(&moved, &own, &[member(LISTED)]));
    assert!(!permits(&moved, &stranger, &[member(LISTED)]), "it needs the member's key");
    assert!(!permits(&client, &own, &[member(LISTED)]), "a signature fits one certificate");
    assert!(!permits(&moved, &own, &[]), "a removed member's key opens nothing");
}

#[test]
fn a_separate_certificate_of_a_retired_ca_causes_a_warning() {
    let (directory, present, retired) =
        (Directory::new("retired"), CertificateAuthority::new("present"), CertificateAuthority::new("retired"));
    let peer = port(&directory, "peer", &present.sign(&Wanted::new("m1", &["m1.test"])), &present.pem());
    let trust = Trust { client_tls: None, ..trust("secret", &peer, &peer) };

    for (signer, expected) in [(&present, &[][..]), (&retired, &[UNTRUSTED_OWN])] {
        let own = port(&directory, "separate", &signer.sign(&for_clients_only(&[])), "");
        let settings = TlsSettings { client_cert_file: own.cert_file, client_key_file: own.key_file, ..peer.clone() };
        assert_eq!(trust.warnings(&TlsDialer::new(&settings, Protocol::Http1).unwrap()), expected);
    }
}

#[test]
fn authorities_that_are_related_count_as_shared() {
    let (root, other) = (CertificateAuthority::new("root"), CertificateAuthority::new("other"));
    let middle = root.intermediate("middle");
    let low = middle.intermediate("low");

    // The caller chooses which intermediates it shows.
    for (name, of_peers, of_clients, signer, chain, is_seen) in [
        ("bundle", other.pem() + &root.pem(), root.pem(), &root, String::new(), true),
        ("clients below", root.pem(), middle.pem(), &middle, middle.pem(), true),
        ("peers below", middle.pem(), root.pem(), &middle, String::new(), true),
        ("clients far below", root.pem(), low.pem(), &low, low.pem() + &middle.pem(), false),
        ("no client certificates", root.pem(), String::new(), &root, String::new(), true),
    ] {
        let (directory, own) = (Directory::new("related"), root.sign(&Wanted::new("m1", &["m1.test"])));
        let trust =
            trust("secret", &port(&directory, "peer", &own, &of_peers), &port(&directory, "client", &own, &of_clients));
        let mut leaf = signer.sign(&for_clients_only(&[]));
        leaf.certificate.push_str(&chain);

        assert_eq!(rights(&trust, &caller(&trust, &leaf), "guess"), "look", "{name}");
        assert_eq!(trust.exposure().is_some(), is_seen, "{name}");
    }
}

#[test]
fn without_certificates_only_joining_needs_the_token() {
    let trust = Trust::of_plain_port("secret");
    assert_eq!(rights(&trust, &Caller::Unchecked, "guess"), "look speak reverse exist");
    assert_eq!(rights(&trust, &Caller::Unchecked, "secret"), "look speak reverse rejoin join exist");

    let proof = trust.token.prove(&member(LISTED));
    let replayed = Claim::Join { sender: &member(UNLISTED), proof: &proof };
    assert_eq!(trust.permit(&Caller::Unchecked, replayed, &[]), Err(NO_TOKEN));
}

impl Trust {
    pub(in crate::peer) fn of_plain_port(token: &str) -> Self {
        Self {
            token: Token::new(token),
            peer_tls: None,
            client_tls: None,
            given_urls: Vec::new(),
            verifies_peers: false,
            has_open_listener: true,
            attestations: Attestations::default(),
        }
    }
}
