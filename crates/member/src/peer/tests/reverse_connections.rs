//! Tests reverse connections, which an unreachable member opens for its peers to use.

use super::*;
use crate::peer::{CONTROL_PATH, PROTOCOL, REVERSE_PATH, VERSION_HEADER};

/// Nobody listens there.
const NOWHERE: &str = "http://127.0.0.1:1";

/// Two members; nobody listens where the second one is said to be.
async fn pair_with_a_hidden_one(tls: [&TlsSettings; 2]) -> (Peer, Peer) {
    let (one, hidden) = (peer_with(1, tls[0]).await, peer_with(2, tls[1]).await);
    let members = [member(1, &one.url), member(2, NOWHERE)];
    one.transport.refresh(&members, |_| false);
    hidden.transport.refresh(&members, |_| false);
    (one, hidden)
}

#[test]
fn an_unreachable_member_receives_all_messages() {
    run(async {
        let (one, hidden) = pair_with_a_hidden_one([&TlsSettings::default(); 2]).await;
        wait_until_connected(&one, &hidden).await;
        let terms: Vec<u64> = (10..2_010).collect();
        for &term in &terms {
            one.say(2, &raft(term));
        }
        let from_one = |input| term_from(input, one.id).filter(|term| *term >= 10);
        assert_eq!(collect(&hidden.mailbox, terms.len(), from_one).await, terms, "in order");
        let link = one.transport.link(2).expect("a member");
        wait_until_measured(&link).await;
        assert!(link.active_since().is_some());
        let version = one.transport.fetch_reversed(2, "/version", DEADLINE).await.expect("an answer");
        assert!(String::from_utf8_lossy(&version.body).contains("etcdserver"), "{:?}", version.body);
        let gone = |input| matches!(input, Input::PeerLost { refused: true, .. }).then_some(());
        let mut batch = InputBatch::default();
        one.mailbox.take(&mut batch);
        assert_eq!(batch.inputs.drain(..).filter_map(gone).count(), 0, "it is there, though its address refuses");
        hidden.transport.stop();
        hidden.serving.abort();
        assert_eq!(collect(&one.mailbox, 1, gone).await.len(), 1, "its end is seen at once");
    });
}

#[test]
fn a_hidden_member_talks_over_tls() {
    run(async {
        let certificates = Certificates::new("hidden");
        let settings = ["one", "two"].map(|name| certificates.settings(name, &["127.0.0.1"]));
        let (one, hidden) = pair_with_a_hidden_one(settings.each_ref()).await;
        wait_until_connected(&one, &hidden).await;
    });
}

/// A caller whose reverse connection is accepted receives all messages for the member that it claims to be.
#[test]
fn a_reverse_connection_needs_a_certificate_where_members_show_one() {
    run(async {
        let certificates = Certificates::new("offered");
        let one = certificates.settings("one", &["127.0.0.1"]);
        let asking = certificates.settings("two", &["127.0.0.1"]);
        let trusting = TlsSettings { client_cert_auth: false, trusted_ca_file: None, ..asking.clone() };
        assert_eq!(attempt_at(REVERSE_PATH, &one, &asking).await, Ok(()));
        assert_eq!(attempt_at(STREAM_PATH, &one, &trusting).await, Ok(()));
        let refused = attempt_at(REVERSE_PATH, &one, &trusting).await.expect_err("refused");
        assert!(refused.contains("403") && refused.contains("needs a certificate"), "{refused}");
    });
}

/// Takes a connection that is no control connection, and answers its upgrade; gives the request's head, too.
async fn accept_upgrade(listener: &TcpListener) -> (TcpStream, String) {
    let (mut stream, head) = loop {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.expect("a head"));
        }
        if !head.starts_with(format!("POST {CONTROL_PATH} ").as_bytes()) {
            break (stream, head);
        }
    };
    let answer = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: {PROTOCOL}\r\nConnection: Upgrade\r\n{VERSION_HEADER}: 0.8.0\r\n\r\n"
    );
    stream.write_all(answer.as_bytes()).await.expect("write");
    (stream, String::from_utf8(head).expect("text"))
}

/// Only the peer for which a reverse connection was opened may use it, and its requests pass the usual checks.
#[test]
fn a_reverse_connection_is_for_one_member_only() {
    run(async {
        let one = peer(1).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let url = format!("http://{}", listener.local_addr().expect("address"));
        one.transport.refresh(&[member(1, &one.url), member(2, &url), member(3, NOWHERE)], |_| false);
        let (_messages, head) = accept_upgrade(&listener).await;
        assert!(head.starts_with(&format!("POST {STREAM_PATH} ")), "{head}");
        for (cluster, from, to, status) in
            [(CLUSTER, 3, 1, "412"), (CLUSTER + 1, 2, 1, "412"), (CLUSTER, 2, 9, "412"), (CLUSTER, 2, 1, "101")]
        {
            let (mut reverse, head) = accept_upgrade(&listener).await;
            assert!(head.starts_with(&format!("POST {REVERSE_PATH} ")), "{head}");
            assert_eq!(reverse.read_u8().await.expect("its word that it is ready"), 1);
            let request = format!(
                "POST {STREAM_PATH} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: {PROTOCOL}\r\n\
                 x-cluster-id: {cluster:x}\r\nx-member-id: {from:x}\r\nx-to: {to:x}\r\n{VERSION_HEADER}: 0.8.0\r\n\
                 Content-Length: 0\r\n\r\n"
            );
            reverse.write_all(request.as_bytes()).await.expect("write");
            let mut answer = [0; 12];
            reverse.read_exact(&mut answer).await.expect("an answer");
            assert_eq!(String::from_utf8_lossy(&answer), format!("HTTP/1.1 {status}"), "{cluster:x} {from} {to}");
        }
    });
}

#[test]
fn a_member_that_connects_by_itself_is_offered_nothing() {
    run(async {
        let (one, two) = pair().await;
        wait_until_connected(&one, &two).await;
        for (from, to) in [(&one, 2), (&two, 1)] {
            let link = from.transport.link(to).expect("a member");
            let mut connections = link.connections();
            let settled = connections.wait_for(|connections| !connections.needs_reverse());
            assert!(tokio::time::timeout(DEADLINE, settled).await.is_ok());
        }
    });
}
