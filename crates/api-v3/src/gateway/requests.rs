//! Splits a request body into JSON values, and converts them into framed messages.
//!
//! Only one value and the chunk that completed it are in memory. A value is refused as soon as it exceeds its size limit.

use super::decode;
use super::scan::{Scanner, Step};
use bytes::{Buf, Bytes, BytesMut};
use http_body::{Body, Frame};
use quorate_net::grpc::partial_request::{ARRIVAL_TIMEOUT, MEMORY_EXHAUSTED, PartialRequest, TOO_SLOW};
use quorate_net::grpc::request::{framed_bytes, put_frame_head};
use quorate_net::grpc::status::Status;
use quorate_net::memory::ConnectionHandle;
use quorate_proto::descriptor::MessageDescriptor;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Maximum bytes of a body that are read and discarded, so that the client gets the response and the connection stays usable.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
/// The most memory of the scanner's stack.
const SCANNER_BYTES_MAX: usize = 16 << 10;

/// The result of reading the next JSON value from a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NextValue {
    Value(Bytes),
    /// The body has ended.
    End,
    /// The input is not valid JSON. The text is Go's error message.
    InvalidJson(String),
    /// The value exceeds the size limit. The number is a lower bound on its length.
    TooLong(usize),
    /// The memory budget has no capacity for the value, or the value arrived too slowly.
    Refused(Status),
}

/// Reads the JSON values of a request body, one at a time.
pub(super) struct JsonValues<B> {
    body: B,
    value_bytes_max: usize,
    buffer: BytesMut,
    /// How many bytes of the buffer the scanner saw.
    scanned: usize,
    scanner: Scanner,
    /// The connection that is charged for the buffered bytes.
    connection: ConnectionHandle,
    arriving: Option<PartialRequest>,
    /// Whether a value was complete.
    has_value: bool,
    ended: bool,
    /// Whether the body was cut off. A truncated body must not count as an empty request.
    disconnected: bool,
}

impl<B: Body<Data = Bytes> + Unpin> JsonValues<B> {
    pub(super) fn new(body: B, value_bytes_max: usize, connection: ConnectionHandle) -> Self {
        let scanner = Scanner::default();
        Self {
            body,
            value_bytes_max,
            buffer: BytesMut::new(),
            scanned: 0,
            scanner,
            connection,
            arriving: None,
            has_value: false,
            ended: false,
            disconnected: false,
        }
    }

    /// Polls for the next value. Any result other than a value is final.
    pub(super) fn poll_value(&mut self, cx: &mut Context<'_>) -> Poll<NextValue> {
        loop {
            while let Some(&byte) = self.buffer.get(self.scanned) {
                match self.scanner.step(byte) {
                    Step::More => self.scanned += 1,
                    Step::EndsWith => {
                        self.scanned += 1;
                        return Poll::Ready(self.take());
                    }
                    Step::EndedBefore => return Poll::Ready(self.take()),
                    Step::Failed(reason) => {
                        self.ended = true;
                        return Poll::Ready(NextValue::InvalidJson(reason));
                    }
                }
            }
            if self.scanner.is_at_start() {
                // Nothing but blanks so far.
                if !self.buffer.is_empty() {
                    self.arriving = None;
                }
                (self.buffer, self.scanned) = (BytesMut::new(), 0);
            }
            if self.buffer.len() > self.value_bytes_max {
                self.ended = true;
                let length = self.buffer.len() + usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX);
                self.buffer = BytesMut::new();
                return Poll::Ready(NextValue::TooLong(length));
            }
            if self.ended {
                return Poll::Ready(self.at_end());
            }
            // Charge for the whole buffer, and for the scanner's stack, which has one byte for each nesting level.
            let bytes = self.buffer.capacity() + self.buffer.len().min(SCANNER_BYTES_MAX);
            if !PartialRequest::reserve_text(&mut self.arriving, &self.connection, bytes) {
                return Poll::Ready(self.refuse(MEMORY_EXHAUSTED));
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
                // A stream may rest between its values. A body that has announced its length owes at least one value.
                let is_owed = !self.buffer.is_empty() || (!self.has_value && self.body.size_hint().lower() > 0);
                let late = if is_owed { PartialRequest::poll_late(&mut self.arriving, cx) } else { Poll::Pending };
                return late.map(|()| self.refuse(TOO_SLOW));
            };
            match frame {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                Some(Err(_)) => (self.ended, self.disconnected) = (true, true),
                None => self.ended = true,
            }
        }
    }

    fn refuse(&mut self, status: Status) -> NextValue {
        (self.buffer, self.scanned, self.arriving, self.ended) = (BytesMut::new(), 0, None, true);
        self.scanner = Scanner::default();
        NextValue::Refused(status)
    }

    fn take(&mut self) -> NextValue {
        let mut value = self.buffer.split_to(std::mem::take(&mut self.scanned)).freeze();
        if self.buffer.len() < value.len() {
            // The rest must not keep the value's buffer alive.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        (self.arriving, self.has_value) = (None, true);
        self.scanner = Scanner::default();
        let blanks = value.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        value.advance(blanks);
        if value.len() > self.value_bytes_max {
            self.ended = true;
            self.buffer.clear();
            return NextValue::TooLong(value.len());
        }
        self.connection.track_request(value).map_or_else(|| self.refuse(MEMORY_EXHAUSTED), NextValue::Value)
    }

    fn at_end(&mut self) -> NextValue {
        if self.scanner.is_at_start() {
            return if self.disconnected {
                NextValue::InvalidJson("unexpected EOF".to_owned())
            } else {
                NextValue::End
            };
        }
        // A bare value may end with the body.
        match self.scanner.step(b' ') {
            Step::EndedBefore => self.take(),
            _ => {
                self.scanner = Scanner::default();
                self.buffer.clear();
                NextValue::InvalidJson("unexpected EOF".to_owned())
            }
        }
    }

    /// Returns the first value, and discards the rest of the body.
    pub(super) async fn first_value(mut self) -> NextValue {
        let announced = usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX);
        if announced > DISCARDED_BYTES_MAX {
            return NextValue::TooLong(announced);
        }
        let first = poll_fn(|cx| self.poll_value(cx)).await;
        if first != NextValue::Refused(TOO_SLOW) {
            // If the client does not send the rest in time, respond without it.
            let _ = tokio::time::timeout(ARRIVAL_TIMEOUT, self.discard()).await;
        }
        // Do not start a call for a client that has disconnected. A call that waits, such as Lock, would never notice.
        if self.disconnected { NextValue::InvalidJson("unexpected EOF".to_owned()) } else { first }
    }

    async fn discard(&mut self) {
        let mut discarded = 0;
        while discarded < DISCARDED_BYTES_MAX && !self.disconnected {
            match poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {
                Some(Ok(frame)) => discarded += frame.data_ref().map_or(0, Bytes::len),
                Some(Err(_)) => self.disconnected = true,
                None => break,
            }
        }
    }
}

/// The connection ended within a request.
#[derive(Debug)]
pub(super) struct Disconnected;

/// Converts a stream of JSON values into a gRPC body of framed messages. The body ends after the last value, or at the first
/// value that is not a valid message. It fails if the client disconnects before that.
pub(super) struct FramedMessages<B> {
    values: Option<JsonValues<B>>,
    message: &'static MessageDescriptor,
}

impl<B: Body<Data = Bytes> + Unpin> FramedMessages<B> {
    pub(super) fn new(values: JsonValues<B>, message: &'static MessageDescriptor) -> Self {
        Self { values: Some(values), message }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for FramedMessages<B> {
    type Data = Bytes;
    type Error = Disconnected;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Disconnected>>> {
        let Some(values) = &mut self.values else {
            return Poll::Ready(None);
        };
        match ready!(values.poll_value(cx)) {
            NextValue::Value(json) => {
                if let Ok(message) = decode::decode(&json, self.message) {
                    return Poll::Ready(Some(Ok(Frame::data(framed_bytes(&message)))));
                }
                self.values = None;
                Poll::Ready(None)
            }
            NextValue::TooLong(length) => {
                // Send only the frame's header. The message reader then refuses the message because of its length.
                let mut framed = Vec::new();
                put_frame_head(&mut framed, length.min(u32::MAX as usize));
                self.values = None;
                Poll::Ready(Some(Ok(Frame::data(framed.into()))))
            }
            NextValue::End | NextValue::InvalidJson(_) | NextValue::Refused(_) => {
                let disconnected = values.disconnected;
                self.values = None;
                Poll::Ready(disconnected.then_some(Err(Disconnected)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, Full, StreamBody};
    use quorate_net::memory::MemoryPool;
    use quorate_proto::descriptor;
    use std::convert::Infallible;

    fn body(pieces: Vec<&'static [u8]>) -> impl Body<Data = Bytes> + Unpin {
        let frames = pieces.into_iter().map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::from_static(piece))));
        StreamBody::new(futures::stream::iter(frames))
    }

    async fn all(mut values: JsonValues<impl Body<Data = Bytes> + Unpin>) -> Vec<NextValue> {
        let mut taken = Vec::new();
        loop {
            taken.push(poll_fn(|cx| values.poll_value(cx)).await);
            if !matches!(taken.last(), Some(NextValue::Value(_))) {
                return taken;
            }
        }
    }

    fn connection() -> ConnectionHandle {
        MemoryPool::new().unattributed()
    }

    fn value(text: &'static str) -> NextValue {
        NextValue::Value(Bytes::from_static(text.as_bytes()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_value_has_a_deadline_and_a_resting_stream_has_none() {
        for (wire, expected) in [("{\"a\":", Some(NextValue::Refused(TOO_SLOW))), ("{}\n", None), ("", None)] {
            let first = futures::stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from(wire)))]);
            let body = StreamBody::new(futures::StreamExt::chain(first, futures::stream::pending()));
            let reading = all(JsonValues::new(body, 100, connection()));
            let ended = tokio::time::timeout(std::time::Duration::from_secs(3_600), reading).await;
            assert_eq!(ended.ok().and_then(|mut values| values.pop()), expected, "{wire}");
        }
    }

    #[tokio::test]
    async fn values_come_whole_in_whatever_pieces_they_arrive() {
        let wire: &'static [u8] = b" {\"a\" : 1}{}\r\n\t12 [true]3";
        let expected =
            vec![value("{\"a\" : 1}"), value("{}"), value("12"), value("[true]"), value("3"), NextValue::End];
        for cut in 0..=wire.len() {
            assert_eq!(
                all(JsonValues::new(body(vec![&wire[..cut], &wire[cut..]]), 100, connection())).await,
                expected,
                "cut at {cut}"
            );
        }
        let bytes = (0..wire.len()).map(|at| &wire[at..=at]).collect();
        assert_eq!(all(JsonValues::new(body(bytes), 100, connection())).await, expected);
    }

    #[tokio::test]
    async fn invalid_json_ends_the_values() {
        for (wire, expected) in [
            (&b""[..], vec![NextValue::End]),
            (b" \n", vec![NextValue::End]),
            (b"{", vec![NextValue::InvalidJson("unexpected EOF".to_owned())]),
            (b"{} -", vec![value("{}"), NextValue::InvalidJson("unexpected EOF".to_owned())]),
            (
                b"{}}",
                vec![
                    value("{}"),
                    NextValue::InvalidJson("invalid character '}' looking for beginning of value".to_owned()),
                ],
            ),
            (b"[1,2,3,4,5,6,7,8,9]", vec![NextValue::TooLong(19)]),
        ] {
            assert_eq!(
                all(JsonValues::new(body(vec![wire]), 10, connection())).await,
                expected,
                "{}",
                wire.escape_ascii()
            );
        }
    }

    #[tokio::test]
    async fn a_body_that_breaks_off_is_no_empty_one() {
        for (sent, expected) in [("", vec![]), (" ", vec![]), ("{} ", vec![value("{}")])] {
            let pieces = [Ok(Frame::data(Bytes::from_static(sent.as_bytes()))), Err("the connection is gone")];
            let body = StreamBody::new(futures::stream::iter(pieces));
            let expected = [expected, vec![NextValue::InvalidJson("unexpected EOF".to_owned())]].concat();
            assert_eq!(all(JsonValues::new(body, 100, connection())).await, expected, "{sent:?}");
        }
    }

    /// Neither a call that waits nor a watch may go on for a client that has gone.
    #[tokio::test]
    async fn a_disconnect_after_a_value_ends_the_call() {
        let sent = || {
            let pieces = [Ok(Frame::data(Bytes::from_static(b"{}"))), Err("the connection is gone")];
            JsonValues::new(StreamBody::new(futures::stream::iter(pieces)), 100, connection())
        };
        assert_eq!(sent().first_value().await, NextValue::InvalidJson("unexpected EOF".to_owned()));
        let mut messages = FramedMessages::new(sent(), &descriptor::ETCDSERVERPB_LEASEKEEPALIVEREQUEST);
        assert!(matches!(messages.frame().await, Some(Ok(_))));
        assert!(matches!(messages.frame().await, Some(Err(Disconnected))));
        assert!(messages.frame().await.is_none());
    }

    #[tokio::test]
    async fn blanks_cost_no_memory() {
        let blanks: &'static [u8] = &[b' '; 1000];
        let mut pieces = vec![blanks; 100];
        pieces.push(b"{}");
        assert_eq!(all(JsonValues::new(body(pieces), 1000, connection())).await, [value("{}"), NextValue::End]);
    }

    #[tokio::test]
    async fn an_oversized_value_is_refused_by_its_announced_length() {
        let whole = Full::new(Bytes::from(vec![b'['; 1000]));
        assert_eq!(JsonValues::new(whole, 10, connection()).first_value().await, NextValue::TooLong(1000));
        let announced = Full::new(Bytes::from_static(&[b' '; DISCARDED_BYTES_MAX + 1]));
        assert_eq!(
            JsonValues::new(announced, 10, connection()).first_value().await,
            NextValue::TooLong(DISCARDED_BYTES_MAX + 1)
        );
        assert_eq!(
            JsonValues::new(body(vec![b"{} trai", b"ling"]), 100, connection()).first_value().await,
            value("{}")
        );
    }

    #[tokio::test]
    async fn messages_are_framed_until_one_is_invalid() {
        let wire = b"{\"ID\":5} {\"ID\":\"6\"}[]{\"ID\":7}";
        let values = JsonValues::new(body(vec![wire]), 100, connection());
        let messages = FramedMessages::new(values, &descriptor::ETCDSERVERPB_LEASEKEEPALIVEREQUEST);
        assert_eq!(messages.collect().await.unwrap().to_bytes(), &b"\0\0\0\0\x02\x08\x05\0\0\0\0\x02\x08\x06"[..]);
        let long = JsonValues::new(body(vec![b"{\"ID\":5}     {\"ID\":66}"]), 8, connection());
        let messages = FramedMessages::new(long, &descriptor::ETCDSERVERPB_LEASEKEEPALIVEREQUEST);
        assert_eq!(messages.collect().await.unwrap().to_bytes(), &b"\0\0\0\0\x02\x08\x05\0\0\0\0\x09"[..]);
    }
}
