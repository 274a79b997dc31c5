//! The check by which the gateway learns that a member has withdrawn from its clients.
//!
//! The gateway has no certificate, and must not send a client's request twice. So it asks beforehand, with a connection that it
//! half-closes without a byte. Any other server closes such a connection, and a withdrawn member first writes one line.

use crate::socket::Socket;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const WITHDRAWN: &[u8] = b"withdrawn\n";

/// Asks over a new connection whether its server has withdrawn.
pub async fn ask(mut stream: TcpStream) -> bool {
    let mut answer = [0; WITHDRAWN.len()];
    stream.shutdown().await.is_ok() && stream.read_exact(&mut answer).await.is_ok() && answer == WITHDRAWN
}

/// Answers the check for a withdrawn member. Returns the connection if it is a client's instead.
pub(crate) async fn answer(mut socket: Socket) -> Option<Socket> {
    if socket.peek().await.ok()?.is_some() {
        return Some(socket);
    }

    // The TCP check of a load balancer looks the same, and may be gone.
    let _ = socket.write_all(WITHDRAWN).await;
    None
}
