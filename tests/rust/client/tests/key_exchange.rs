//! A program with the feature `tls-aws-lc` of our library negotiates the post-quantum key exchange.
//!
//! The library's own tests have the feature `tls`, which would take precedence.

mod common;

use common::{CALL_LIMIT, Kind, Server};
use quorate_client::connect_options;
use quorate_client::etcd_client::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

on_both!(the_key_exchange_is_post_quantum);

/// The start of a server's extension `key_share` for X25519MLKEM768: its type, its length and the group.
const HYBRID_KEY_SHARE: [u8; 6] = [0x00, 0x33, 0x04, 0x64, 0x11, 0xec];

/// Relays one connection, and returns the server's first TLS record.
async fn relay_server_hello(listener: TcpListener, endpoint: &str) -> Vec<u8> {
    let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(endpoint).await.unwrap().into_split();
    tokio::spawn(async move { copy(&mut from_client, &mut to_server).await });

    let mut record = vec![0; 5];
    from_server.read_exact(&mut record).await.unwrap();
    record.resize(5 + usize::from(u16::from_be_bytes([record[3], record[4]])), 0);
    from_server.read_exact(&mut record[5..]).await.unwrap();

    to_client.write_all(&record).await.unwrap();
    tokio::spawn(async move { copy(&mut from_server, &mut to_client).await });
    record
}

async fn the_key_exchange_is_post_quantum(kind: Kind) {
    let (server, tls) = Server::start_with_tls(kind).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let relay = listener.local_addr().unwrap().to_string();

    let put = async {
        let mut client = Client::connect([relay], Some(connect_options().with_tls(tls))).await.unwrap();
        client.put("key", "value", None).await.unwrap();
    };
    let both = async { tokio::join!(relay_server_hello(listener, &server.endpoint), put) };
    let (hello, ()) = tokio::time::timeout(CALL_LIMIT, both).await.expect("a put in time");

    assert!(hello.windows(HYBRID_KEY_SHARE.len()).any(|bytes| bytes == HYBRID_KEY_SHARE), "{hello:02x?}");
}
