//! The idle connection that a peer opened for this member to use (see `reverse`).

use parking_lot::Mutex;
use quorate_net::tls::Stream;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, oneshot};

/// How long a member may take to connect before the other way is tried as well.
pub(super) const DIRECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Says that whatever follows belongs to the member that takes the connection.
pub(super) const READY: u8 = 1;

/// Where a peer's idle connection waits to be used.
#[derive(Default)]
pub(super) struct Offers {
    /// Asks the holder of the newest connection for it.
    request: Mutex<Option<oneshot::Sender<oneshot::Sender<Stream>>>>,
    arrived: Notify,
}

impl Offers {
    /// Keeps a connection until somebody takes it or the peer closes it.
    pub(super) async fn hold(&self, mut stream: Stream, begun: &[u8], arrived: impl FnOnce()) {
        let is_ready = match begun {
            [] => matches!(stream.read_u8().await, Ok(READY)),
            _ => begun == [READY],
        };
        if !is_ready {
            return;
        }
        let (request, requested) = oneshot::channel();
        *self.request.lock() = Some(request);
        self.arrived.notify_one();
        arrived();
        tokio::select! {
            // If the taker has given up, the connection ends.
            Ok(taker) = requested => drop(taker.send(stream)),
            // Nothing is to be said before it is used.
            _ = stream.read_u8() => {}
        }
    }

    /// The peer's idle connection, as soon as there is one.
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
