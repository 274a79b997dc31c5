//! Fuzzes the peer protocol. Corrupt input must not cause a panic, an allocation for data that is only announced, a stack
//! overflow, or a frame that was never sent. See `docs/testing.md`.

use super::frame::{FrameError, FrameReader, HEADER_BYTES, frame, frame_message};
use crate::fuzz_mutate::Mutator;
use bytes::Bytes;
use prost::Message;
use quorate_consensus::wire;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};
use quorate_proto::quoratepb::{
    Command, CommandBatch, ConfState, Forward, ForwardRefused, ForwardRejected, LinkTest, LogDiffers, LogEntry,
    PeerMessage, PeerProbe, RaftMessage, RecordName, RecordsReply, RecordsRequest, RepairRequest, SnapshotMeta,
    command::Operation, peer_message::Kind,
};
use quorate_proto::quoratepb::{DeadlinesReply, DeadlinesRequest, LeaseDeadline, LeaseUpdate, LeaseUpdateAck};
use quorate_proto::quoratepb::{LeaseReplies, LeaseReply, LeaseRequest, LeaseRequests};
use quorate_proto::shape::QUORATEPB_PEERMESSAGE;
use quorate_proto::shape::{Malformed, NoMessage, TXN_LEVELS_MAX};

const LENGTH_MAX: usize = 20_000;

/// Of every kind, some twice.
fn messages() -> Vec<PeerMessage> {
    let put = PutRequest { key: "key".into(), value: "value".into(), lease: 9, ..PutRequest::default() };
    let operation = RequestOp { request: Some(Request::RequestPut(put.clone())) };
    let inner = TxnRequest { success: vec![operation.clone()], ..TxnRequest::default() };
    let nested = RequestOp { request: Some(Request::RequestTxn(inner)) };
    let txn = TxnRequest { success: vec![nested, operation], ..TxnRequest::default() };
    let commands = vec![
        Command { id: 1, operation: Some(Operation::Put(put)), ..Command::default() },
        Command { id: 2, operation: Some(Operation::Txn(txn)), ..Command::default() },
    ];
    let data = Bytes::from(CommandBatch { commands: commands.clone() }.encode_to_vec());
    let entry = |index| LogEntry { term: 3, index, data: data.clone(), ..LogEntry::default() };
    let conf_state = ConfState { voters: vec![1, 2, 3], learners: vec![4], ..ConfState::default() };
    [
        Kind::Raft(RaftMessage {
            message_type: 3,
            to: 1,
            from: 2,
            term: 3,
            entries: (5..9).map(entry).collect(),
            context: "context".into(),
            ..RaftMessage::default()
        }),
        Kind::Raft(RaftMessage {
            snapshot: Some(SnapshotMeta { index: 9, term: 2, conf_state: Some(conf_state) }),
            ..RaftMessage::default()
        }),
        Kind::Forward(Forward { incarnation: 1, sequence: 2, commands, term: 3, process: 4 }),
        Kind::ForwardRejected(ForwardRejected { sequence: 2, leader: 3, ids: vec![1, 2, 3], incarnation: 1 }),
        Kind::Probe(PeerProbe {
            sent_microseconds: 1 << 40,
            is_answer: true,
            unix_microseconds: -1,
            ..PeerProbe::default()
        }),
        Kind::LeaseUpdate(LeaseUpdate {
            through: 2,
            deadlines: vec![LeaseDeadline { id: -7, renewals: 1, remaining_ms: 9_000 }],
            ..LeaseUpdate::default()
        }),
        Kind::LeaseUpdateAck(LeaseUpdateAck { term: 3, received: 2, gap: true, ..LeaseUpdateAck::default() }),
        Kind::LeaseRequests(LeaseRequests {
            process: 4,
            requests: vec![LeaseRequest { ticket: 1, id: -7, renews: true }],
        }),
        Kind::LeaseReplies(LeaseReplies { process: 4, replies: vec![LeaseReply { ticket: 1, remaining_ms: Some(0) }] }),
        Kind::DeadlinesRequest(DeadlinesRequest { term: 3, first_id: i64::MIN }),
        Kind::DeadlinesReply(DeadlinesReply {
            deadlines: vec![LeaseDeadline { id: -7, renewals: 1, remaining_ms: 9_000 }],
            next_id: Some(0),
            ..DeadlinesReply::default()
        }),
        Kind::ForwardRefused(ForwardRefused { id: 7, incarnation: 1, reason: 1 }),
        Kind::RepairRequest(RepairRequest { index: 300 }),
        Kind::RecordsRequest(RecordsRequest {
            records: (0..3).map(|sub| RecordName { main: i64::MAX - 1, sub }).collect(),
        }),
        Kind::RecordsReply(RecordsReply { format_version: 1, records: vec!["record".into(), Bytes::new()] }),
        Kind::LogDiffers(LogDiffers { term: 3, last_index: 300 }),
        Kind::LinkTest(LinkTest { leader: 1, successor: 2, other: u64::MAX, is_answer: true }),
    ]
    .map(|kind| PeerMessage { kind: Some(kind) })
    .to_vec()
}

/// All frames of a stream that begins with `buffered` bytes read before, and why it ends.
fn read(bytes: &[u8], buffered: usize) -> (Vec<Bytes>, Option<FrameError>) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
    runtime.block_on(async {
        let mut reader = FrameReader::new(&bytes[..buffered], LENGTH_MAX);
        let mut from = &bytes[buffered..];
        let mut frames = Vec::new();
        loop {
            match reader.next(&mut from).await {
                Ok(Some(payload)) => frames.push(payload),
                Ok(None) => return (frames, None),
                Err(error) => return (frames, Some(error)),
            }
        }
    })
}

#[test]
fn every_kind_of_message_has_a_sample() {
    let encoded: Vec<Vec<u8>> = messages().iter().map(Message::encode_to_vec).collect();
    for (number, _) in QUORATEPB_PEERMESSAGE.holds.iter().enumerate().filter(|(_, holds)| holds.is_some()) {
        assert!(encoded.iter().any(|message| usize::from(message[0] >> 3) == number), "field {number}");
    }
}

#[test]
fn damaged_frames_never_pass_for_others() {
    let sent: Vec<Bytes> = messages().iter().map(frame_message).collect();
    let stream = sent.concat();
    let payloads: Vec<&[u8]> = sent.iter().map(|frame| &frame[HEADER_BYTES..]).collect();
    let mut broken = 0;
    for seed in 0..5_000 {
        let mut mutator = Mutator::new(seed);
        let damaged = mutator.mutate(&stream, &stream);
        let buffered = mutator.random.below(damaged.len() as u64 + 1) as usize;
        let (frames, error) = read(&damaged, buffered);
        for frame in &frames {
            // Eight zeros are the frame of no bytes, which means nothing to anybody.
            assert!(frame.is_empty() || payloads.contains(&&frame[..]), "seed {seed}: {frame:?} was never sent");
        }
        let (again, other) = read(&damaged, 0);
        assert_eq!((frames, error.is_some()), (again, other.is_some()), "seed {seed}: cuts make no difference");
        broken += usize::from(error.is_some());
    }
    assert!(broken > 3_000, "{broken}");
}

/// Puts a message into so many fields in each other: transactions within a forwarded command, or within an entry's.
fn buried(message: Vec<u8>, levels: usize, in_an_entry: bool) -> Vec<u8> {
    let within = |tag: u8, inner: Vec<u8>| {
        let mut outer = vec![tag];
        prost::encoding::encode_varint(inner.len() as u64, &mut outer);
        outer.extend(inner);
        outer
    };
    let txn = (0..levels).fold(message, |inner, _| within(0x12, within(0x22, inner)));
    let command = within(0x22, txn);
    if !in_an_entry {
        return within(0x12, within(0x1a, command));
    }
    let entry = LogEntry { data: within(0x0a, command).into(), ..LogEntry::default() };
    let append = RaftMessage { message_type: 3, entries: vec![entry], ..RaftMessage::default() };
    PeerMessage { kind: Some(Kind::Raft(append)) }.encode_to_vec()
}

#[test]
fn forged_messages_end_no_process() {
    let encoded: Vec<Vec<u8>> = messages().iter().map(Message::encode_to_vec).collect();
    let (mut decoded, mut deep) = (0, 0);
    for seed in 0..20_000 {
        let mut mutator = Mutator::new(seed);
        let one = &encoded[mutator.random.below(encoded.len() as u64) as usize];
        let other = &encoded[mutator.random.below(encoded.len() as u64) as usize];
        let mut payload = mutator.mutate(one, other);
        if mutator.random.one_in(4) {
            // Right lengths around what is damaged, up to four times as many levels as are allowed.
            let levels = mutator.random.below(4 * TXN_LEVELS_MAX as u64) >> mutator.random.below(12);
            payload =
                buried(if mutator.random.one_in(2) { Vec::new() } else { payload }, levels as usize, seed % 2 == 0);
        }
        if payload.len() > LENGTH_MAX {
            continue;
        }
        let (frames, error) = read(&frame(&payload), 0);
        assert!(error.is_none() && frames == [&payload[..]], "seed {seed}");
        let message = match wire::peer_message(frames[0].clone()) {
            Ok(message) => message,
            Err(error) => {
                deep += usize::from(error == NoMessage::Shape(Malformed::TooManyTxnLevels));
                continue;
            }
        };
        decoded += 1;
        if let Some(Kind::Raft(RaftMessage { message_type: 3, entries, .. })) = &message.kind {
            // As the apply thread does it.
            entries.iter().for_each(|entry| drop(CommandBatch::decode(entry.data.clone())));
        }
        let again = wire::peer_message(message.encode_to_vec().into()).expect("it was just encoded");
        assert_eq!(again, message, "seed {seed}: it means the same when it is passed on");
    }
    println!("{decoded} decoded, {deep} too deep");
    assert!(decoded > 1_000 && deep > 100, "{decoded}, {deep}");
}
