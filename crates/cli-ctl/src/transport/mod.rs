//! Finds servers and opens connections to them. The clients of the v3 and the v2 API both use it.

mod dial;
mod srv;
mod stream;
mod target;
mod tls;

pub(crate) use dial::{DialError, Greeted};
pub use dial::{dial, dial_for_http1};
pub use quorate_dns::look_up;
pub use srv::{Discovery, ignore_plain};
pub use stream::Stream;
pub use target::Target;
pub(crate) use target::{Protection, Socket};
pub use tls::{Tls, TlsFiles, Verification};
