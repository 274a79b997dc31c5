//! The state that the client port and its pages share.
//!
//! The pages of this member (health, metrics) read its figures from here, and show no keys. The services get the [`Gate`] only.

use crate::request::Gate;
use quorate_member::backend::Backend;
use quorate_member::metrics::Metrics;
use quorate_net::access::{DebugPages, HttpSettings};
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection::ConnectionSettings;
use quorate_net::load::Loads;
use quorate_net::tls::TlsAcceptor;
use std::sync::Arc;

/// Shared by all client connections.
pub(crate) struct ClientSurface {
    /// The way to the member for every request.
    pub(crate) gate: Arc<Gate>,
    /// The member, for its pages.
    pub(crate) backend: Backend,
    pub(crate) metrics: Arc<Metrics>,
    /// Pages about the process.
    pub(crate) debug_pages: DebugPages,
    /// What HTTP serves, and to whom.
    pub(crate) http: HttpSettings,
    /// How clients' connections are kept.
    pub(crate) connection: ConnectionSettings,
    /// The memory that clients hold.
    pub(crate) loads: Arc<Loads>,
    /// The threads that serve connections.
    pub(crate) threads: ClientThreads,
    /// The member's certificates, by those to whom they are shown.
    pub(crate) certificates: Vec<(&'static str, Arc<TlsAcceptor>)>,
}
