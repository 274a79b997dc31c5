//! The idle connection that a peer opened for this member to use (see `reverse`).

use parking_lot::Mutex;
use quorate_net::tls::Stream;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, oneshot};

/// How long a direct connection attempt may take before a reverse connection is tried as well.
pub(super) const DIRECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The byte with which the opener of a reverse connection signals that the other side may now send requests on it.
pub(super) const READY: u8 = 1;

/// Holds a peer's idle reverse connection until this member needs it.
#[derive(Default)]
pub(super) struct Offers {
    /// The channel on which `take` requests the newest connection from the task that runs `hold`.
    request: Mutex<Option<oneshot::Sender<oneshot::Sender<Stream>>>>,
    arrived: Notify,
}

impl Offers {
    /// Holds a connection until [`Self::take`] takes it or the peer closes it. Calls `arrived` when the connection is ready.
    pub(super) async fn hold(&self, mut stream: Stream, buffered: &[u8], arrived: impl FnOnce()) {
        let is_ready = match buffered {
            [] => matches!(stream.read_u8().await, Ok(READY)),
            _ => buffered == [READY],
        };
        if !is_ready {
            return;
        }
        let (request, requested) = oneshot::channel();
        *self.request.lock() = Some(request);
        self.arrived.notify_one();
        arrived();
        tokio::select! {
            // If the caller of `take` has given up, the connection is closed.
            Ok(taker) = requested => drop(taker.send(stream)),
            // The peer sends nothing on an idle connection, so any result of this read ends the connection.
            _ = stream.read_u8() => {}
        }
    }

    /// Waits for the peer's idle connection, and takes it.
    pub(super) async fn take(&self) -> Stream {
        loop {
            let request = self.request.lock().take();
            let Some(request) = request else {
                self.arrived.notified().await;
                continue;
            };
            let (give, given) = oneshot::channel();
            if request.send(give).is_ok()
                && let Ok(stream) = given.await
            {
                return stream;
            }
        }
    }
}
