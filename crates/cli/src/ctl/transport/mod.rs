//! Finds servers and opens connections to them. The clients of the v3 and the v2 API both stand on this.

mod dial;
mod srv;
mod stream;
mod target;
mod tls;

pub(crate) use dial::{DialError, Greeted, dial, dial_for_http1};
pub(crate) use quorate_dns::look_up;
pub(crate) use srv::{Discovery, ignore_plain};
pub(crate) use stream::Stream;
pub(crate) use target::{Protection, Socket, Target};
pub(crate) use tls::{Tls, TlsFiles, Verification};
