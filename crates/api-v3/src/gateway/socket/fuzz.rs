//! Fuzzes the WebSocket input. It must not cause a panic, and must yield the same requests however the bytes are split. See
//! `docs/testing.md`.

use super::{
    AUTHORIZATION, COOKIE, Duplex, HeaderMap, HeaderValue, MESSAGE_BYTES_MAX, Role, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, Socket, accept_key, call_headers, forward_requests, settings,
};
use crate::fuzz_mutate::Mutator;
use bytes::Bytes;
use futures::StreamExt;
use http::Request;
use http_body_util::Empty;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

/// A client's frame: its first byte, then its content behind a mask.
fn frame(first: u8, content: &[u8]) -> Vec<u8> {
    let mask = [1, 2, 3, 4];
    let length = match content.len() {
        short @ ..126 => vec![0x80 | short as u8],
        long => [&[0xfe][..], &(long as u16).to_be_bytes()].concat(),
    };
    let masked = content.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask);
    [vec![first], length, mask.to_vec(), masked.collect()].concat()
}

fn stream() -> Vec<u8> {
    [
        frame(0x81, br#"{"create_request":{"key":"YQ==","start_revision":5}}"#),
        frame(0x89, b"ping"),
        frame(0x01, br#"{"create_request":"#),
        frame(0x8a, b""),
        frame(0x80, br#"{"key":"Yg=="}}"#),
        frame(0x82, &[b' '; 300]),
        frame(0x81, br#"{"cancel_request":{"watch_id":"1"}}"#),
        frame(0x88, b"\x03\xe8bye"),
    ]
    .concat()
}

/// Sends `wire` in chunks of `size` bytes. Returns the body that the call receives, and whether a message was too long.
async fn forwarded(wire: &[u8], size: usize) -> (Vec<Bytes>, bool) {
    let (client, server) = tokio::io::duplex(size);
    let (mut client_reader, mut client_writer) = tokio::io::split(client);
    let (body_sender, mut body) = mpsc::channel(1);
    let write = async {
        // The write may fail, because the server stops reading after a protocol error.
        let _ = client_writer.write_all(wire).await;
        let _ = client_writer.shutdown().await;
    };
    let listen = async move {
        let server: Box<dyn Duplex> = Box::new(server);
        let (_sink, mut messages) = Socket::from_raw_socket(server, Role::Server, Some(settings())).await.split();
        forward_requests(&mut messages, body_sender, false).await
    };
    let take = async {
        let mut pieces = Vec::new();
        while let Some(piece) = body.recv().await {
            pieces.push(piece);
        }
        pieces
    };
    let mut output = Vec::new();
    let ((), is_too_long, pieces, _) = tokio::join!(write, listen, take, client_reader.read_to_end(&mut output));
    (pieces, is_too_long)
}

#[test]
fn damaged_messages_are_the_same_requests_in_any_pieces() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
    let sample = stream();
    let (mut requests, mut too_long) = (0, 0);
    for seed in 0..5_000 {
        let mut mutator = Mutator::new(seed);
        let wire = mutator.mutate(&sample, &sample);
        let size = 1 + mutator.random.below(60) as usize;
        let (pieces, is_too_long) = runtime.block_on(forwarded(&wire, 1 << 16));
        assert!(pieces.iter().all(|piece| piece.len() <= MESSAGE_BYTES_MAX), "seed {seed}");
        requests += pieces.len() / 2;
        too_long += usize::from(is_too_long);
        assert_eq!(
            runtime.block_on(forwarded(&wire, size)),
            (pieces, is_too_long),
            "seed {seed}, {size} bytes at a time"
        );
    }
    println!("{requests} requests, {too_long} too long");
    assert!(requests > 5_000 && too_long > 10, "{requests}, {too_long}");
}

#[test]
fn damaged_handshakes_are_refused_or_answered() {
    let samples = [
        (SEC_WEBSOCKET_KEY, &b"dGhlIHNhbXBsZSBub25jZQ=="[..]),
        (SEC_WEBSOCKET_VERSION, b"8, 13"),
        (SEC_WEBSOCKET_PROTOCOL, b"Bearer, token.1"),
        (COOKIE, b"a=b; token=\"token.2\"; c"),
    ];
    let (mut accepted, mut named) = (0, 0);
    for seed in 0..20_000 {
        let mut mutator = Mutator::new(seed);
        let mut headers = HeaderMap::new();
        for (name, sample) in &samples {
            let other = samples[mutator.random.below(4) as usize].1;
            let value = if mutator.random.one_in(2) { mutator.mutate(sample, other) } else { sample.to_vec() };
            if let Ok(value) = HeaderValue::try_from(value) {
                headers.append(name, value);
            }
        }
        named += usize::from(call_headers(&headers).contains_key(AUTHORIZATION));
        let mut request = Request::new(Empty::<Bytes>::new());
        *request.headers_mut() = headers;
        accepted += usize::from(accept_key(&request).is_ok());
    }
    println!("{accepted} accepted, {named} with a token");
    assert!((1_000..19_000).contains(&accepted) && named > 10_000, "{accepted}, {named}");
}
