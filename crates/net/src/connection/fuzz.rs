//! Fuzz tests with randomly damaged HTTP/2 frames. No input may cause a panic, and the frames that pass the filter must keep
//! their meaning, however the stream is split. See `docs/testing.md`.

use super::PREFACE;
use super::authority::AuthorityRewriter;
use super::frames::{DATA, END_STREAM, HEAD_BYTES, HEADERS, Head, PADDED, PING, PRIORITY};
use super::guard::{FRAME_BYTES_MAX, Guard};
use crate::fuzz_mutate::Mutator;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn frame(kind: u8, flags: u8, stream: u8, content: &[u8]) -> Vec<u8> {
    let [.., high, low] = content.len().to_be_bytes();
    [&[0, high, low, kind, flags, 0, 0, 0, stream], content].concat()
}

/// A block of header fields whose authority is a URL, plain or Huffman-coded.
fn block(is_huffman: bool) -> Vec<u8> {
    // `http://a`, and what stands around it: an indexed field, a literal with a name of its own.
    let authority = match is_huffman {
        true => vec![0x41, 0x86, 0x9d, 0x29, 0xae, 0xe3, 0x0c, 0x0f],
        false => [&[0x41, 8][..], b"http://a"].concat(),
    };
    [&[0x83, 0x40, 1, b'a', 1, b'b'][..], &authority, &[0x82, 0x0f, 3, 2, b'x', b'y']].concat()
}

fn stream() -> Vec<u8> {
    let padded = [&[2, 0, 0, 0, 0, 0][..], &block(false), &[0, 0]].concat();
    [
        frame(HEADERS, 4, 1, &block(false)),
        frame(DATA, 0, 1, b"one"),
        frame(DATA, 0, 1, b""),
        frame(DATA, 0, 1, &[7; 300]),
        frame(HEADERS, 4 | PADDED | PRIORITY, 3, &padded),
        frame(DATA, PADDED, 3, b"\x01two\0"),
        frame(PING, 0, 0, &[0; 8]),
        frame(DATA, END_STREAM, 1, b"three"),
        frame(HEADERS, 5, 5, &block(true)),
    ]
    .concat()
}

/// What a guard gives on when it is sent these bytes in pieces of this size; `None`: it told the client off.
async fn guarded(wire: &[u8], size: usize) -> Option<Vec<u8>> {
    let (client, server) = tokio::io::duplex(size);
    let (mut hears, mut says) = tokio::io::split(client);
    let say = async {
        // Whoever is told off is not listened to any more.
        let _ = says.write_all(&[PREFACE, wire].concat()).await;
        let _ = says.shutdown().await;
    };
    let hear = async {
        let mut told = Vec::new();
        hears.read_to_end(&mut told).await.expect("memory fails nobody");
        told
    };
    let give = async move {
        let mut guard = Guard::new(server, Duration::ZERO);
        let mut given = Vec::new();
        let mut piece = vec![0; 4_096];
        while let bytes @ 1.. = guard.read(&mut piece).await.expect("memory fails nobody") {
            given.extend_from_slice(&piece[..bytes]);
        }
        given
    };
    let ((), told, mut given) = tokio::join!(say, hear, give);
    told.is_empty().then(|| given.split_off(PREFACE.len()))
}

/// Frames with small messages joined, however many: who has the same of them was told the same. Of the last frame there may be
/// a part, unless it is one that waits until it is whole. The guard drops empty DATA frames of streams that are not open.
fn meaning(mut bytes: &[u8]) -> Vec<(Head, Vec<u8>)> {
    let is_open = |head: &Head| head.kind == DATA && !head.has(END_STREAM) && !head.has(PADDED);
    let mut frames: Vec<(Head, Vec<u8>)> = Vec::new();
    while let Some(mut head) = bytes.first_chunk::<HEAD_BYTES>().map(Head::read) {
        let (content, rest) = bytes[HEAD_BYTES..].split_at(head.length.min(bytes.len() - HEAD_BYTES));
        if head.kind == HEADERS && head.length <= FRAME_BYTES_MAX && content.len() < head.length {
            break;
        }
        bytes = rest;
        let was = |kind| frames.iter().any(|(earlier, _)| (earlier.kind, earlier.stream) == (kind, head.stream));
        if head.kind == DATA && head.length == 0 && (!was(HEADERS) || was(super::frames::RST_STREAM)) {
            continue;
        }
        if head.kind == DATA {
            head.length = 0;
        }
        match frames.last_mut() {
            _ if is_open(&head) && content.is_empty() => {}
            Some((before, joined)) if is_open(before) && is_open(&head) && before.stream == head.stream => {
                joined.extend_from_slice(content);
            }
            _ => frames.push((head, content.to_vec())),
        }
    }
    frames
}

#[test]
fn damaged_frames_pass_as_they_are() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
    let sample = stream();
    let (mut passed, mut told_off) = (0, 0);
    for seed in 0..10_000 {
        let mut mutator = Mutator::new(seed);
        let wire = mutator.mutate(&sample, &sample);
        let size = 1 + mutator.random.below(if seed % 2 == 0 { 40 } else { 2_000 }) as usize;
        let Some(given) = runtime.block_on(guarded(&wire, size)) else {
            told_off += 1;
            continue;
        };
        passed += 1;
        let (mut wanted, mut authorities) = (meaning(&wire), AuthorityRewriter::default());
        for (head, content) in wanted.iter_mut().filter(|(head, _)| head.kind == HEADERS) {
            if head.length <= FRAME_BYTES_MAX {
                head.length = authorities.rewrite(*head, content);
                content.truncate(head.length);
            }
        }
        assert_eq!(meaning(&given), wanted, "seed {seed}, {size} bytes at a time");
    }
    println!("{passed} passed, {told_off} told off");
    assert!(passed > 9_000, "{passed}");
}

#[test]
fn damaged_blocks_are_mended_without_a_panic() {
    let samples = [block(false), block(true)];
    let (mut mended, mut again) = (0, 0);
    for seed in 0..20_000 {
        let mut mutator = Mutator::new(seed);
        let sample = &samples[mutator.random.below(2) as usize];
        let sent = mutator.mutate(sample, &samples[0]);
        let flags = [0, PADDED, PRIORITY, PADDED | PRIORITY][mutator.random.below(4) as usize];
        let head = Head { length: sent.len(), kind: HEADERS, flags, stream: 1 };
        let mut once = sent.clone();
        let length = AuthorityRewriter::default().rewrite(head, &mut once);
        once.truncate(length);
        mended += usize::from(once != sent);

        // The library refuses a block with two authorities, and only the first is mended.
        let mut twice = once.clone();
        AuthorityRewriter::default().rewrite(Head { length, ..head }, &mut twice);
        again += usize::from(twice != once);
    }
    println!("{mended} mended");
    assert!(mended > 500 && again < mended / 10, "{mended}, {again} again");
}
