//! Compares the HTTP/2 frames that a client sends with those that the filter passes to the library.

use super::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn head(kind: u8, flags: u8, stream: u32) -> Head {
    Head { length: 0, kind, flags, stream }
}

#[test]
fn pings_are_counted_as_grpc_go_counts_them() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut idle = PingPolicy::new(Duration::from_secs(5));
    let allowed: Vec<bool> = (0..5).map(|number| idle.allows(at(100 * number))).collect();
    assert_eq!(allowed, [true, true, true, false, false], "without a stream, pings hours apart are fine only");

    let mut busy = PingPolicy::new(Duration::from_secs(5));
    busy.received(head(HEADERS, 4, 1));
    assert!((0..100).all(|number| busy.allows(at(5 * number))));
    assert!(busy.allows(at(496)) && busy.allows(at(497)), "two strikes");
    busy.record_sent(head(DATA, 0, 1));
    assert!(busy.allows(at(498)) && busy.allows(at(499)) && busy.allows(at(500)), "what was sent forgives");
    assert!(!busy.allows(at(501)));

    let mut ended = PingPolicy::new(Duration::from_secs(5));
    ended.received(head(HEADERS, 4, 1));
    ended.received(head(HEADERS, 5, 1));
    ended.received(head(HEADERS, 5, 3));
    ended.received(head(RST_STREAM, 0, 3));
    ended.record_sent(head(HEADERS, END_STREAM, 1));
    assert!(ended.streams.is_empty());
}

#[test]
fn an_incomplete_frame_is_buffered() {
    let headers = [0, 0, 2, HEADERS, 4, 0, 0, 0, 1, 0x83, 0x82];
    let data = [0, 0, 4, DATA, 0, 0, 0, 0, 1, 1, 2, 3, 4];
    let mut wire = [PREFACE, &headers[..], &data[..]].concat();
    let (headers_at, data_at) = (PREFACE.len(), PREFACE.len() + headers.len());
    for (cut, complete) in [
        (10, 10),
        (headers_at, headers_at),
        (headers_at + 5, headers_at),
        (headers_at + 10, headers_at),
        (data_at, data_at),
        (data_at + 8, data_at),
        (data_at + 9, data_at + 9),
        (data_at + 11, data_at + 11),
    ] {
        let mut inbound = Inbound::new(PingPolicy::new(Duration::ZERO));
        let as_it_is = |complete| Some(Scanned { complete, incomplete_at: complete, has_unscanned: false });
        assert_eq!(inbound.scan(&mut wire[..cut]), as_it_is(complete), "cut at {cut}");
        let rest = wire.len() - complete;
        assert_eq!(inbound.scan(&mut wire[complete..]), as_it_is(rest), "cut at {cut}");
    }
}

fn data(stream: u8, flags: u8, content: &[u8]) -> Vec<u8> {
    let [.., high, low] = content.len().to_be_bytes();
    [&[0, high, low, DATA, flags, 0, 0, 0, stream], content].concat()
}

/// Reads all of `wire` through a guard, so many bytes at a time.
async fn guarded(wire: &[u8], size: usize) -> Vec<u8> {
    let (mut client, server) = tokio::io::duplex(size);
    let mut guard = Guard::new(server, Duration::ZERO);
    let mut given = Vec::new();
    let write = async {
        client.write_all(wire).await.unwrap();
        client.shutdown().await.unwrap();
    };
    let read = async {
        let mut piece = vec![0; 1 << 20];
        while let bytes @ 1.. = guard.read(&mut piece).await.unwrap() {
            given.extend_from_slice(&piece[..bytes]);
        }
    };
    tokio::join!(write, read);
    given
}

#[tokio::test]
async fn small_messages_of_a_stream_are_joined() {
    let long = [7; SMALL_FRAME_BYTES];
    let frames = [
        data(1, 0, b""),
        data(1, 0, b"a"),
        data(1, 0, b""),
        data(1, 0, b"bc"),
        data(3, 0, b"d"),
        data(1, 0, b"e"),
        data(1, PADDED, b"\0f"),
        data(1, 0, b"g"),
        data(1, 0, &long),
        data(1, 0, b"h"),
        data(1, END_STREAM, b"i"),
    ];
    let wire = [PREFACE, &frames.concat()].concat();
    let joined = [
        PREFACE.to_vec(),
        data(1, 0, b"abc"),
        data(3, 0, b"d"),
        data(1, 0, b"e"),
        data(1, PADDED, b"\0f"),
        data(1, 0, b"g"),
        data(1, 0, &[&long[..], b"h"].concat()),
        data(1, END_STREAM, b"i"),
    ];
    assert_eq!(guarded(&wire, 1 << 20).await, joined.concat());
    // In whatever pieces it comes: the same bytes on the same streams, in the same order.
    for size in 1..100 {
        let mut content = vec![Vec::new(); 4];
        let given = guarded(&wire, size).await;
        let mut rest = given.strip_prefix(PREFACE).unwrap();
        while let Some(head) = rest.first_chunk::<HEAD_BYTES>().map(Head::read) {
            let padding = usize::from(head.has(PADDED));
            content[head.stream as usize].extend_from_slice(&rest[HEAD_BYTES + padding..HEAD_BYTES + head.length]);
            rest = &rest[HEAD_BYTES + head.length..];
        }
        assert_eq!(content[1], [b"abcefg", &long[..], b"hi"].concat(), "{size} bytes at a time");
        assert_eq!(content[3], b"d");
    }
}

#[tokio::test]
async fn joined_frames_are_no_longer_than_frames_may_be() {
    let wire = [PREFACE.to_vec(), data(1, 0, &[1; 200]).repeat(1_000)].concat();
    let given = guarded(&wire, 1 << 20).await;
    let mut rest = given.strip_prefix(PREFACE).unwrap();
    let mut lengths = Vec::new();
    while let Some(head) = rest.first_chunk::<HEAD_BYTES>().map(Head::read) {
        lengths.push(head.length);
        rest = &rest[HEAD_BYTES + head.length..];
    }
    assert_eq!(lengths.iter().sum::<usize>(), 200_000);
    assert!(lengths.iter().all(|length| *length <= FRAME_BYTES_MAX), "{lengths:?}");
    assert!(lengths.len() < 100, "{lengths:?}");
}

/// A client that pings after each reply, as gRPC-Go does. The test takes the library's place.
#[tokio::test(start_paused = true)]
async fn a_held_ping_is_kept_from_the_library_and_answered_by_the_guard() {
    let ping = |flags: u8, byte: u8| [&[0, 0, 8, PING, flags, 0, 0, 0, 0][..], &[byte; 8]].concat();
    let (mut client, server) = tokio::io::duplex(1 << 10);
    let mut guard = Guard::new(server, Duration::ZERO);
    let (reply, request) = (data(1, 0, b"reply"), data(3, END_STREAM, b"request"));

    for (sent, given) in
        [([PREFACE, &ping(0, 1)].concat(), 24 + 17), ([ping(0, 2), request.clone()].concat(), request.len())]
    {
        guard.write_all(&reply).await.unwrap();
        client.write_all(&sent).await.unwrap();
        let mut read = [0; 100];
        let count = guard.read(&mut read).await.unwrap();
        assert_eq!(read[..count], sent[sent.len() - given..]);
        guard.flush().await.unwrap();
    }

    tokio::time::advance(Duration::from_secs(1)).await;
    guard.flush().await.unwrap();
    drop(guard);
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, [reply.clone(), reply, ping(ACK, 2)].concat());
}

/// What is ready on the thread runs between a few hundred calls, however many a client begins at once.
#[tokio::test]
async fn others_run_while_calls_begin() {
    const CALLS: usize = 20 * CALLS_PER_YIELD;
    let head = [0, 0, 1, HEADERS, 4, 0, 0, 0, 1, 0x82];
    let wire = [PREFACE, &head.repeat(CALLS)].concat();
    let mut guard = Guard::new(tokio::io::join(&wire[..], tokio::io::sink()), Duration::ZERO);
    let others = Arc::new(AtomicUsize::new(0));
    let counted = others.clone();
    let other = tokio::spawn(async move {
        loop {
            counted.fetch_add(1, Relaxed);
            tokio::task::yield_now().await;
        }
    });
    let given = tokio::io::copy(&mut guard, &mut tokio::io::sink()).await.unwrap();
    assert_eq!(given as usize, wire.len());
    assert!(others.load(Relaxed) >= 5, "{} turns", others.load(Relaxed));
    other.abort();
}
