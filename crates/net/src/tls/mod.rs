//! TLS and mutual TLS (mTLS) for clients and members: reloads certificates, verifies the other side, and bounds handshakes.
//!
//! Invariant: a [`Stream`] that [`Security`] returns has passed every check that the settings require.

mod accept;
mod certificate;
mod chain;
mod credential;
mod curves;
mod dial;
mod failure;
mod files;
mod generated;
mod handshakes;
mod key_exchange;
mod keys;
mod relaxed;
mod reload;
mod remote_address;
mod revocable;
mod settings;
mod sources;
mod stream;
mod suites;
mod verify;

pub mod test_certificates;
#[cfg(test)]
mod tests;

pub use accept::{Accepted, ListenerKind, Preference, Security, TlsAcceptor};
pub use certificate::CertificateNames;
pub use credential::Credential;
pub use dial::{Protocol, TlsDialer};
pub(crate) use dial::{ToolConfig, client_handshake};
pub use failure::{NAME_NOT_ALLOWED, handshake_text};
pub use files::{CertificateAuthorities, TlsError, read_file};
pub use handshakes::Handshakes;
pub use settings::{GeneratedCertificate, TlsSettings, TlsVersion};
pub use stream::Stream;
pub use suites::{check_names as check_suite_names, default_provider};
