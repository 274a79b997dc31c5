//! Connects to a peer, and asks it to upgrade the connection to the members' protocol.

use super::headers::{text_header, timeline_text};
use super::keyring::Keyring;
use super::rejection::CLUSTER_MISMATCH;
use super::{
    CERTIFICATE_HEADER, CLUSTER_HEADER, FINGERPRINT_HEADER, FROM_HEADER, KEY_HEADER, LEVEL_HEADER, LISTED_HEADER,
    PROCESS_HEADER, PROOF_HEADER, PROTOCOL, SIGNATURE_HEADER, TIMELINE_HEADER, TO_HEADER, URLS_HEADER, VERSION_HEADER,
};
use crate::membership::{DUPLICATE_PROCESS, REMOVED, SUPERSEDED, SUPERSEDED_UNCONFIRMED};
use http::response::Parts;
use http::{HeaderMap, Response, StatusCode};
use parking_lot::Mutex;
use quorate_go_compat::urls::Address;
use quorate_net::client::connect::{ConnectError, classify, host_name, open};
use quorate_net::tls::{Stream, TlsDialer};
use quorate_recovery_rules::fencing::Certainty;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::timeline::TimelineId;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Timeout for the response to the upgrade request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the response's head, in bytes.
const RESPONSE_BYTES_MAX: usize = 4096;
/// Maximum number of headers in the response.
const HEADERS_MAX: usize = 64;
/// The error if a peer closes the connection right after the TLS handshake. A peer does that if the certificate fails the
/// checks that follow the handshake: the revocation list, and the address from which the certificate comes.
const CLOSED_AFTER_HANDSHAKE: &str = "the peer closed the connection right after the TLS handshake; its log says why";

/// The reason why a connection to a peer could not be opened or upgraded.
#[derive(Debug, Error)]
pub(super) enum DialError {
    /// The network or TLS failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The peer has refused the upgrade.
    #[error("{status}: {body}")]
    Rejected {
        /// The status line.
        status: String,
        /// The body of the response, which gives the reason.
        body: String,
    },
    /// The peer reports that this member was removed.
    #[error("{REMOVED}")]
    Removed,
    /// The peer reports that a recovery has replaced this member's cluster.
    #[error("{}", if *.0 == Certainty::Certain { SUPERSEDED } else { SUPERSEDED_UNCONFIRMED })]
    Replaced(Certainty),
    /// The peer is connected to another process that runs as this member.
    #[error("{DUPLICATE_PROCESS}")]
    DuplicateProcess,
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> Self {
        Self::Connect(error.into())
    }
}

impl DialError {
    /// Returns whether the refusal certainly comes from the peer itself, so that a reverse connection would be refused too.
    pub(super) fn is_final(&self) -> bool {
        matches!(self, Self::Removed | Self::Replaced(_) | Self::DuplicateProcess)
    }

    /// Returns whether the peer rejected the connection because it belongs to another cluster.
    pub(super) fn is_cluster_mismatch(&self) -> bool {
        matches!(self, Self::Rejected { body, .. } if body.contains(CLUSTER_MISMATCH))
    }
}

/// The identities of both ends of a connection.
#[derive(Clone, Default)]
pub struct Route {
    pub cluster_id: u64,
    pub from: u64,
    pub to: u64,
    /// The id of this process.
    pub process: u64,
    /// The fingerprint of this member's store. A link outlives the first entry, which gives a new cluster its fingerprint.
    pub fingerprint: Arc<AtomicU64>,
    /// This member's timeline. It is shared for the same reason: a new timeline gets its id after the link was created.
    pub timeline: Arc<Mutex<TimelineId>>,
    pub own_urls: OwnUrls,
    /// Shows that this member knows the cluster's token.
    pub proof: String,
    pub attestations: Attestations,
    pub(super) keyring: Option<Arc<Keyring>>,
}

/// The latest attestation of each member, by id. It comes from a response at the member's peer URL, where TLS proves the host.
pub(super) type Attestations = Arc<Mutex<BTreeMap<u64, Attestation>>>;

/// The certificate and the hosts for which a member vouches. Refusals carry an attestation too. Otherwise two members that do
/// not trust each other yet could never connect.
#[derive(Debug, Default)]
pub struct Attestation {
    /// The digest of its `--peer-client-cert-file`, which need not name its host.
    pub(super) certificate: Option<String>,
    /// The peer URLs of its member table, which may be newer than this member's.
    pub(super) urls: Vec<String>,
}

/// The peer URLs that this member advertises to members that may not know it yet: those in its entry in the member table, and
/// those from its flags.
#[derive(Clone, Debug, Default)]
pub struct OwnUrls {
    given: Vec<String>,
    all: Arc<Mutex<String>>,
}

impl OwnUrls {
    pub fn new(given: Vec<String>) -> Self {
        let own = Self { given, ..Self::default() };
        own.set(&[]);
        own
    }

    /// Updates the URLs that come from the member table.
    pub fn set(&self, table: &[String]) {
        let others = self.given.iter().filter(|url| !table.contains(url));
        *self.all.lock() = table.iter().chain(others).map(String::as_str).collect::<Vec<_>>().join(",");
    }
}

/// An upgraded connection. The peer may already have sent data on it.
#[derive(Debug)]
pub(super) struct Upgraded {
    pub(super) stream: Stream,
    /// The headers of the response.
    pub(super) headers: HeaderMap,
    /// The bytes after the head that were already read.
    pub(super) buffered: Vec<u8>,
}

/// Connects to a peer and upgrades the connection.
pub(super) async fn dial(
    addresses: &[Address],
    path: &str,
    route: &Route,
    dialer: &TlsDialer,
) -> Result<Upgraded, DialError> {
    let (stream, address) = open(addresses, dialer).await?;
    let Some(keyring) = route.keyring.clone().filter(|_| address.is_encrypted()) else {
        return upgrade(stream, Some(address), path, "", route).await;
    };

    let signature = dialer.certificate().map(|own| keyring.sign(route.from, &own)).unwrap_or_default();
    let extra_headers = format!("{SIGNATURE_HEADER}: {signature}\r\n");
    let upgraded = upgrade(stream, Some(address), path, &extra_headers, route).await?;

    // TLS has proven the host, and only the member `route.to` of this cluster upgrades the connection. A refusal may come from
    // another member that has taken over the address.
    if text_header(&upgraded.headers, KEY_HEADER).is_some_and(|key| keyring.learn(route.to, key)) {
        tokio::task::spawn_blocking(move || keyring.save());
    }
    Ok(upgraded)
}

/// Sends the upgrade request on an open connection. `address` is `None` for a reverse connection, which the peer opened.
pub(super) async fn upgrade(
    mut stream: Stream,
    address: Option<&Address>,
    path: &str,
    extra_headers: &str,
    route: &Route,
) -> Result<Upgraded, DialError> {
    let host = address.map_or("localhost", host_name);
    let is_encrypted = address.is_some_and(Address::is_encrypted);
    let timeline = timeline_text(*route.timeline.lock());
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: {host}\r\nConnection: Upgrade\r\nUpgrade: {PROTOCOL}\r\n\
         {CLUSTER_HEADER}: {:x}\r\n{FROM_HEADER}: {:x}\r\n{TO_HEADER}: {:x}\r\n\
         {PROCESS_HEADER}: {:x}\r\n{URLS_HEADER}: {}\r\n{VERSION_HEADER}: {}\r\n{LEVEL_HEADER}: {}\r\n\
         {FINGERPRINT_HEADER}: {:x}\r\n{TIMELINE_HEADER}: {timeline}\r\n{PROOF_HEADER}: {}\r\n{extra_headers}Content-Length: 0\r\n\r\n",
        route.cluster_id,
        route.from,
        route.to,
        route.process,
        route.own_urls.all.lock(),
        quorate_net::version::QUORATE,
        FeatureLevel::NEWEST.0,
        route.fingerprint.load(Relaxed),
        if is_encrypted { route.proof.as_str() } else { "" },
    );
    let exchange = async {
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        read_response(&mut stream, is_encrypted).await
    };
    let response =
        timeout(RESPONSE_TIMEOUT, exchange).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    let (Parts { status, headers, .. }, buffered) = response.into_parts();

    if is_encrypted {
        let certificate = text_header(&headers, CERTIFICATE_HEADER).map(str::to_owned);
        let urls = text_header(&headers, LISTED_HEADER).into_iter().flat_map(|urls| urls.split(','));
        route
            .attestations
            .lock()
            .insert(route.to, Attestation { certificate, urls: urls.map(str::to_owned).collect() });
    }
    match status {
        StatusCode::SWITCHING_PROTOCOLS => Ok(Upgraded { stream, headers, buffered }),
        StatusCode::GONE => Err(DialError::Removed),
        StatusCode::LOCKED => Err(DialError::Replaced(Certainty::Certain)),
        StatusCode::FAILED_DEPENDENCY => Err(DialError::Replaced(Certainty::Unconfirmed)),
        StatusCode::CONFLICT => Err(DialError::DuplicateProcess),
        _ => Err(DialError::Rejected {
            status: format!("HTTP/1.1 {status}"),
            body: String::from_utf8_lossy(&buffered).trim().to_owned(),
        }),
    }
}

/// Reads the head of a response. The body holds the bytes that have arrived with it.
async fn read_response(stream: &mut Stream, is_encrypted: bool) -> Result<Response<Vec<u8>>, DialError> {
    let mut received = Vec::with_capacity(RESPONSE_BYTES_MAX);
    while received.len() < RESPONSE_BYTES_MAX {
        match stream.read_buf(&mut received).await.map_err(classify)? {
            0 if is_encrypted && received.is_empty() => {
                return Err(ConnectError::Handshake(CLOSED_AFTER_HANDSHAKE.to_owned()).into());
            }
            0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            _ => {}
        }

        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        if let httparse::Status::Complete(end) = head.parse(&received).map_err(io::Error::other)? {
            let response = Response::builder().status(head.code.unwrap_or_default());
            let response =
                head.headers.iter().fold(response, |response, header| response.header(header.name, header.value));
            return Ok(response.body(received[end..].to_vec()).map_err(io::Error::other)?);
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "an answer without end").into())
}
