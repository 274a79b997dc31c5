//! Splits a request body into JSON values, and converts them into framed messages.
//!
//! Only one value and the chunk that completed it are in memory. A value is refused as soon as it exceeds its size limit.

use super::decode;
use super::scan::{Scanner, Step};
use bytes::{Buf, Bytes, BytesMut};
use http_body::{Body, Frame};
use quorate_net::grpc::request::{framed_bytes, put_frame_head};
use quorate_net::grpc::room::{ARRIVAL_TIMEOUT, Arriving, NO_ROOM, TOO_SLOW};
use quorate_net::grpc::status::Status;
use quorate_net::load::Opened;
use quorate_proto::descriptor::MessageDescriptor;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Bytes of a body that are read and thrown away, so that its sender takes the answer and the connection can go on.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
/// The most memory of the scanner's stack.
const SCANNER_BYTES_MAX: usize = 16 << 10;

/// What a body holds next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// A value.
    Value(Bytes),
    /// Nothing more.
    End,
    /// Something that is no JSON; why, in Go's words.
    Broken(String),
    /// A value that is longer than its bound; how long it is at least.
    TooLong(usize),
    /// There is no room for the value, or it took too long.
    Refused(Status),
}

/// The values of a body.
pub(super) struct Values<B> {
    body: B,
    value_bytes_max: usize,
    buffer: BytesMut,
    /// How many bytes of the buffer the scanner saw.
    scanned: usize,
    scanner: Scanner,
    /// The client whose values these are.
    connection: Opened,
    arriving: Option<Arriving>,
    ended: bool,
    /// The body ended before its end: what was not said is no empty request.
    broke_off: bool,
}

impl<B: Body<Data = Bytes> + Unpin> Values<B> {
    pub(super) fn new(body: B, value_bytes_max: usize, connection: Opened) -> Self {
        let scanner = Scanner::default();
        Self {
            body,
            value_bytes_max,
            buffer: BytesMut::new(),
            scanned: 0,
            scanner,
            connection,
            arriving: None,
            ended: false,
            broke_off: false,
        }
    }

    /// The next value. After anything but a value nothing more comes.
    pub(super) fn poll_value(&mut self, cx: &mut Context<'_>) -> Poll<Taken> {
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
                        return Poll::Ready(Taken::Broken(reason));
                    }
                }
            }
            if self.scanner.is_at_start() {
                // Nothing but blanks so far.
                (self.buffer, self.scanned, self.arriving) = (BytesMut::new(), 0, None);
            }
            if self.buffer.len() > self.value_bytes_max {
                self.ended = true;
                let length = self.buffer.len() + usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX);
                self.buffer = BytesMut::new();
                return Poll::Ready(Taken::TooLong(length));
            }
            if self.ended {
                return Poll::Ready(self.at_end());
            }
            // What came behind the last value counts, too. So does the scanner's stack, with a byte for each level.
            let bytes = self.buffer.capacity() + self.buffer.len().min(SCANNER_BYTES_MAX);
            if !Arriving::hold_text(&mut self.arriving, &self.connection, bytes) {
                return Poll::Ready(self.refuse(NO_ROOM));
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
                let late = self.arriving.as_mut().map_or(Poll::Pending, |arriving| arriving.poll_late(cx));
                return late.map(|()| self.refuse(TOO_SLOW));
            };
            match frame {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                Some(Err(_)) => (self.ended, self.broke_off) = (true, true),
                None => self.ended = true,
            }
        }
    }

    fn refuse(&mut self, status: Status) -> Taken {
        (self.buffer, self.scanned, self.arriving, self.ended) = (BytesMut::new(), 0, None, true);
        self.scanner = Scanner::default();
        Taken::Refused(status)
    }

    fn take(&mut self) -> Taken {
        let mut value = self.buffer.split_to(std::mem::take(&mut self.scanned)).freeze();
        if self.buffer.len() < value.len() {
            // The rest must not keep the value's buffer alive.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        self.arriving = None;
        self.scanner = Scanner::default();
        let blanks = value.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        value.advance(blanks);
        if value.len() > self.value_bytes_max {
            self.ended = true;
            self.buffer.clear();
            return Taken::TooLong(value.len());
        }
        self.connection.keep_request(value).map_or_else(|| self.refuse(NO_ROOM), Taken::Value)
    }

    fn at_end(&mut self) -> Taken {
        if self.scanner.is_at_start() {
            return if self.broke_off { Taken::Broken("unexpected EOF".to_owned()) } else { Taken::End };
        }
        // A bare value may end with the body.
        match self.scanner.step(b' ') {
            Step::EndedBefore => self.take(),
            _ => {
                self.scanner = Scanner::default();
                self.buffer.clear();
                Taken::Broken("unexpected EOF".to_owned())
            }
        }
    }

    /// The first value, with the rest of the body thrown away.
    pub(super) async fn only(mut self) -> Taken {
        let announced = usize::try_from(self.body.size_hint().lower()).unwrap_or(usize::MAX);
        if announced > DISCARDED_BYTES_MAX {
            return Taken::TooLong(announced);
        }
        let first = poll_fn(|cx| self.poll_value(cx)).await;
        if first != Taken::Refused(TOO_SLOW) {
            // Whoever does not send the rest has its answer without.
            let _ = tokio::time::timeout(ARRIVAL_TIMEOUT, self.discard()).await;
        }
        // Nobody is left to be answered, and a call that waits, for a lock, would never learn that.
        if self.broke_off { Taken::Broken("unexpected EOF".to_owned()) } else { first }
    }

    async fn discard(&mut self) {
        let mut discarded = 0;
        while discarded < DISCARDED_BYTES_MAX && !self.broke_off {
            match poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {
                Some(Ok(frame)) => discarded += frame.data_ref().map_or(0, Bytes::len),
                Some(Err(_)) => self.broke_off = true,
                None => break,
            }
        }
    }
}

/// The connection ended within a request.
#[derive(Debug)]
pub(super) struct BrokeOff;

/// A stream of JSON values as gRPC's body: framed messages. It ends where the values do, or at the first that is no
/// message; it fails if the connection ended before.
pub(super) struct Messages<B> {
    values: Option<Values<B>>,
    message: &'static MessageDescriptor,
}

impl<B: Body<Data = Bytes> + Unpin> Messages<B> {
    pub(super) fn new(values: Values<B>, message: &'static MessageDescriptor) -> Self {
        Self { values: Some(values), message }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Messages<B> {
    type Data = Bytes;
    type Error = BrokeOff;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BrokeOff>>> {
        let Some(values) = &mut self.values else {
            return Poll::Ready(None);
        };
        match ready!(values.poll_value(cx)) {
            Taken::Value(json) => {
                if let Ok(message) = decode::decode(&json, self.message) {
                    return Poll::Ready(Some(Ok(Frame::data(framed_bytes(&message)))));
                }
                self.values = None;
                Poll::Ready(None)
            }
            Taken::TooLong(length) => {
                // The head alone: who reads it refuses the message by its length.
                let mut framed = Vec::new();
                put_frame_head(&mut framed, length.min(u32::MAX as usize));
                self.values = None;
                Poll::Ready(Some(Ok(Frame::data(framed.into()))))
            }
            Taken::End | Taken::Broken(_) | Taken::Refused(_) => {
                let broke_off = values.broke_off;
                self.values = None;
                Poll::Ready(broke_off.then_some(Err(BrokeOff)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, Full, StreamBody};
    use quorate_net::load::Loads;
    use quorate_proto::descriptor;
    use std::convert::Infallible;

    fn body(pieces: Vec<&'static [u8]>) -> impl Body<Data = Bytes> + Unpin {
        let frames = pieces.into_iter().map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::from_static(piece))));
        StreamBody::new(futures::stream::iter(frames))
    }

    async fn all(mut values: Values<impl Body<Data = Bytes> + Unpin>) -> Vec<Taken> {
        let mut taken = Vec::new();
        loop {
            taken.push(poll_fn(|cx| values.poll_value(cx)).await);
            if !matches!(taken.last(), Some(Taken::Value(_))) {
                return taken;
            }
        }
    }

    fn room() -> Opened {
        Loads::new().unattributed()
    }

    fn value(text: &'static str) -> Taken {
        Taken::Value(Bytes::from_static(text.as_bytes()))
    }

    #[tokio::test]
    async fn values_come_whole_in_whatever_pieces_they_arrive() {
        let wire: &'static [u8] = b" {\"a\" : 1}{}\r\n\t12 [true]3";
        let expected = vec![value("{\"a\" : 1}"), value("{}"), value("12"), value("[true]"), value("3"), Taken::End];
        for cut in 0..=wire.len() {
            assert_eq!(
                all(Values::new(body(vec![&wire[..cut], &wire[cut..]]), 100, room())).await,
                expected,
                "cut at {cut}"
            );
        }
        let bytes = (0..wire.len()).map(|at| &wire[at..=at]).collect();
        assert_eq!(all(Values::new(body(bytes), 100, room())).await, expected);
    }

    #[tokio::test]
    async fn what_is_no_value_ends_the_values() {
        for (wire, expected) in [
            (&b""[..], vec![Taken::End]),
            (b" \n", vec![Taken::End]),
            (b"{", vec![Taken::Broken("unexpected EOF".to_owned())]),
            (b"{} -", vec![value("{}"), Taken::Broken("unexpected EOF".to_owned())]),
            (
                b"{}}",
                vec![value("{}"), Taken::Broken("invalid character '}' looking for beginning of value".to_owned())],
            ),
            (b"[1,2,3,4,5,6,7,8,9]", vec![Taken::TooLong(19)]),
        ] {
            assert_eq!(all(Values::new(body(vec![wire]), 10, room())).await, expected, "{}", wire.escape_ascii());
        }
    }

    #[tokio::test]
    async fn a_body_that_breaks_off_is_no_empty_one() {
        for (said, expected) in [("", vec![]), (" ", vec![]), ("{} ", vec![value("{}")])] {
            let pieces = [Ok(Frame::data(Bytes::from_static(said.as_bytes()))), Err("the connection is gone")];
            let body = StreamBody::new(futures::stream::iter(pieces));
            let expected = [expected, vec![Taken::Broken("unexpected EOF".to_owned())]].concat();
            assert_eq!(all(Values::new(body, 100, room())).await, expected, "{said:?}");
        }
    }

    /// Neither a call that waits nor a watch may go on for a client that has gone.
    #[tokio::test]
    async fn what_breaks_off_behind_a_value_ends_the_call() {
        let said = || {
            let pieces = [Ok(Frame::data(Bytes::from_static(b"{}"))), Err("the connection is gone")];
            Values::new(StreamBody::new(futures::stream::iter(pieces)), 100, room())
        };
        assert_eq!(said().only().await, Taken::Broken("unexpected EOF".to_owned()));
        let mut messages = Messages::new(said(), &descriptor::ETCDSERVERPB_LEASEKEEPALIVEREQUEST);
        assert!(matches!(messages.frame().await, Some(Ok(_))));
        assert!(matches!(messages.frame().await, Some(Err(BrokeOff))));
        assert!(messages.frame().await.is_none());
    }

    #[tokio::test]
    async fn blanks_cost_no_memory() {
        let blanks: &'static [u8] = &[b' '; 1000];
        let mut pieces = vec![blanks; 100];
        pieces.push(b"{}");
        assert_eq!(all(Values::new(body(pieces), 1000, room())).await, [value("{}"), Taken::End]);
    }

    #[tokio::test]
    async fn a_value_without_its_bound_is_refused_by_what_is_announced() {
        let whole = Full::new(Bytes::from(vec![b'['; 1000]));
        assert_eq!(Values::new(whole, 10, room()).only().await, Taken::TooLong(1000));
        let announced = Full::new(Bytes::from_static(&[b' '; DISCARDED_BYTES_MAX + 1]));
        assert_eq!(Values::new(announced, 10, room()).only().await, Taken::TooLong(DISCARDED_BYTES_MAX + 1));
        assert_eq!(Values::new(body(vec![b"{} trai", b"ling"]), 100, room()).only().await, value("{}"));
    }

    #[tokio::test]
    async fn messages_are_framed_until_one_is_none() {
        let wire = b"{\"ID\":5} {\"ID\":\"6\"}[]{\"ID\":7}";
        let values = Values::new(body(vec![wire]), 100, room());
        let messages = Messages::new(values, &descriptor::ETCDSERVERPB_LEASEKEEPALIVEREQUEST);
        assert_eq!(messages.collect().await.unwrap().to_bytes(), &b"\0\0\0\0\x02\x08\x05\0\0\0\0\x02\x08\x06"[..]);
        let long = Values::new(body(vec![b"{\"ID\":5}     {\"ID\":66}"]), 8, room());
        let messages = Messages::new(long, &descriptor::ETCDSERVERPB_LEASEKEEPALIVEREQUEST);
        assert_eq!(messages.collect().await.unwrap().to_bytes(), &b"\0\0\0\0\x02\x08\x05\0\0\0\0\x09"[..]);
    }
}
