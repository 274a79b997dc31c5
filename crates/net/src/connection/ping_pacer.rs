//! Paces the answers to the pings with which gRPC clients measure a connection.
//!
//! gRPC-Go sends a ping whenever data arrives and its previous ping is answered, to find out whether its flow-control
//! window should grow. So each small reply or event costs the server another wake-up, read and write. The measurement
//! matters only while much data flows. So the answer waits while little does, and the client sends no ping meanwhile.

use super::frames::{ACK, PING};
use bytes::{BufMut, BytesMut};
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// The payload of a ping, which its answer repeats.
pub(super) type Ping = [u8; 8];

/// An answer waits until this long after the previous one. Keepalive timeouts are seconds.
const INTERVAL: Duration = Duration::from_millis(100);
/// No answer waits once this much data follows the previous one. It is half of the window with which a client begins.
const SENT_BYTES_MAX: usize = 32 << 10;

/// The answers of one connection.
#[derive(Default)]
pub(super) struct PingPacer {
    /// When the previous ping was answered.
    acknowledged: Option<Instant>,
    /// The bytes of data that were sent since then.
    sent_bytes: usize,
    held: Option<(Ping, Pin<Box<Sleep>>)>,
}

impl PingPacer {
    /// Notes a data frame of the server.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.sent_bytes = self.sent_bytes.saturating_add(bytes);
    }

    /// Takes a ping whose answer can wait. Returns false if the HTTP/2 library must answer it now.
    pub(super) fn hold(&mut self, ping: Ping) -> bool {
        if self.held.is_some() {
            return false;
        }

        // A ping that follows no data is no measurement.
        let now = Instant::now();
        let due = self.acknowledged.map(|acknowledged| acknowledged + INTERVAL);
        match due.filter(|&due| now < due && (1..SENT_BYTES_MAX).contains(&self.sent_bytes)) {
            Some(due) => self.held = Some((ping, Box::pin(sleep_until(due)))),
            None => (self.acknowledged, self.sent_bytes) = (Some(now), 0),
        }
        self.held.is_some()
    }

    /// Appends the answer to the held ping if it is due. Otherwise wakes the task when it is.
    pub(super) fn release(&mut self, cx: &mut Context<'_>, frames: &mut BytesMut) {
        let is_busy = self.sent_bytes >= SENT_BYTES_MAX;
        let Some((ping, _)) = self.held.take_if(|(_, due)| is_busy || due.as_mut().poll(cx).is_ready()) else { return };

        frames.put_slice(&[0, 0, ping.len() as u8, PING, ACK, 0, 0, 0, 0]);
        frames.put_slice(&ping);
        (self.acknowledged, self.sent_bytes) = (Some(Instant::now()), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    fn released(pongs: &mut PingPacer) -> Vec<u8> {
        let mut frames = BytesMut::new();
        pongs.release(&mut Context::from_waker(Waker::noop()), &mut frames);
        frames.to_vec()
    }

    /// Returns a connection that holds the second of two pings, each of which followed a small reply.
    fn holding() -> PingPacer {
        let mut pongs = PingPacer::default();
        pongs.sent(100);
        assert!(!pongs.hold([1; 8]));
        pongs.sent(100);
        assert!(pongs.hold([2; 8]));
        assert!(released(&mut pongs).is_empty());
        pongs
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_waits_for_the_interval_or_for_much_data() {
        let answer = [&[0, 0, 8, PING, ACK, 0, 0, 0, 0][..], &[2; 8]].concat();
        let mut busy = holding();
        busy.sent(SENT_BYTES_MAX);
        assert_eq!(released(&mut busy), answer);

        let mut quiet = holding();
        tokio::time::advance(2 * INTERVAL).await;
        assert_eq!([released(&mut quiet), released(&mut quiet)], [answer, Vec::new()]);
    }

    #[tokio::test(start_paused = true)]
    async fn other_pings_are_answered_at_once() {
        assert!(!holding().hold([3; 8]), "a keepalive beside the measurement");

        let mut pongs = PingPacer::default();
        assert!(!pongs.hold([1; 8]) && !pongs.hold([2; 8]), "without data");
        pongs.sent(SENT_BYTES_MAX);
        assert!(!pongs.hold([3; 8]), "during a large reply");
        tokio::time::advance(INTERVAL).await;
        pongs.sent(100);
        assert!(!pongs.hold([4; 8]), "after a pause");
    }
}
