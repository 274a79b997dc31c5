//! The time and the room that a request has to become complete.
//!
//! Invariants: what arrived takes room, not what was announced; who finds none is refused at once; a request that has some and
//! does not become complete loses it after a while. The bound is that of [`crate::load`].

use crate::grpc::failure::{TOO_MANY_REQUESTS, fixed};
use crate::grpc::status::{Code, Status};
use crate::load::{Held, Opened, What};
use crate::shares::Need;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Sleep;

/// How long a request may take to arrive once its first piece was put aside.
pub const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// What a JSON value or a form may become before it takes room. The bound on calls bounds what is smaller.
const SMALL_BYTES: usize = 1 << 10;

/// Too much of other requests is arriving.
pub const NO_ROOM: Status = TOO_MANY_REQUESTS;

/// The rest of a request did not come.
pub const TOO_SLOW: Status = fixed(Code::DeadlineExceeded, "the rest of the request took too long");

/// A request that arrives in pieces.
#[derive(Debug)]
pub struct Arriving(Box<Begun>);

#[derive(Debug)]
struct Begun {
    held: Held,
    deadline: Pin<Box<Sleep>>,
}

impl Arriving {
    /// Has a request take room for the `bytes` that it has become. Its time begins with the first. Whether there was that
    /// much.
    pub fn hold(this: &mut Option<Self>, connection: &Opened, bytes: usize) -> bool {
        if let Some(Self(begun)) = this {
            return begun.held.grow_to(bytes);
        }
        let held = connection.take(What::Requests, bytes, || Need::Ordinary);
        *this =
            held.map(|held| Self(Box::new(Begun { held, deadline: Box::pin(tokio::time::sleep(ARRIVAL_TIMEOUT)) })));
        this.is_some()
    }

    /// The same for a JSON value or a form, of which a small one takes none.
    pub fn hold_text(this: &mut Option<Self>, connection: &Opened, bytes: usize) -> bool {
        bytes <= SMALL_BYTES || Self::hold(this, connection, bytes)
    }

    /// Ready when the request should be complete.
    pub fn poll_late(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.deadline.as_mut().poll(cx)
    }
}
