//! Opens a gRPC channel to one of a cluster's endpoints.
//!
//! Every connection has HTTP/2 windows of 16 MiB, because with smaller ones a server that answers many small calls
//! closes the connection. Nagle's algorithm is off, because it delays every second call by 40 ms.

use std::error::Error;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

use crate::ctl::settings::Settings;
use crate::ctl::transport::Tls;
use crate::ctl::transport::{DialError, connector};
use crate::ctl::transport::{Protection, Socket, Target};

/// HTTP/2 flow control windows, of a stream and of the connection, in bytes.
const WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// How long one endpoint is waited for before the next is tried beside it.
const HEAD_START: Duration = Duration::from_millis(250);
/// The pauses between rounds through all endpoints.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(50);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Servers end connections that are pinged more often than this.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
/// What requests call a server whose own name is no host's, such as a socket's path.
const NAMELESS: &str = "localhost";

/// The endpoints of one client. The first one decides for all whether TLS is used.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) targets: Vec<Target>,
    pub(crate) tls: Option<Tls>,
}

impl Route {
    /// Reads endpoints, of which there is at least one; `tls` is what the settings say of TLS.
    ///
    /// # Errors
    /// An endpoint that can never be reached, whatever runs there.
    pub(crate) fn read(endpoints: &[String], tls: Option<&Tls>) -> Result<Self, String> {
        let targets: Vec<Target> =
            endpoints.iter().map(|endpoint| Target::read(endpoint)).collect::<Result<_, String>>()?;
        let tls = match targets.first().map(|target| target.protection) {
            Some(Protection::Never) | None => None,
            Some(Protection::IfConfigured) => tls.cloned(),
            Some(Protection::Always) => {
                Some(tls.map_or_else(|| Tls::read(&Default::default()), |tls| Ok(tls.clone()))?)
            }
        };
        Ok(Self { targets, tls })
    }
}

/// Connects to the first target that answers, beginning at `preferred`. After each failed round, `fail` gets the reason
/// and decides whether to retry. Returns `None` if it gives up.
///
/// The next target is tried at once after a refusal, and after [`HEAD_START`] if a target stays silent.
pub(crate) async fn connect_any(
    settings: &Settings,
    route: &Route,
    preferred: usize,
    mut fail: impl FnMut(DialError) -> bool,
) -> Option<(usize, Channel)> {
    let mut pause = ROUND_PAUSE_MIN;
    loop {
        match connect_round(settings, route, preferred).await {
            Ok(connected) => return Some(connected),
            Err(error) => {
                if !fail(error) {
                    return None;
                }
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(ROUND_PAUSE_MAX);
    }
}

async fn connect_round(settings: &Settings, route: &Route, preferred: usize) -> Result<(usize, Channel), DialError> {
    let number = route.targets.len();
    let mut waiting = (0..number).map(|offset| (preferred + offset) % number);
    let mut attempts = FuturesUnordered::new();
    let mut failed = DialError("no endpoint".to_owned());
    loop {
        match waiting.next() {
            Some(next) => attempts.push(async move {
                let pings = Some((settings.keepalive_time.max(KEEPALIVE_TIME_MIN), settings.keepalive_timeout));
                let target = &route.targets[next];
                (next, connect(target, route.tls.as_ref(), pings, settings.dial_timeout).await)
            }),
            None if attempts.is_empty() => return Err(failed),
            None => {}
        }
        tokio::select! {
            attempt = attempts.select_next_some() => match attempt {
                (endpoint, Ok(channel)) => return Ok((endpoint, channel)),
                (_, Err(error)) => failed = error,
            },
            () = tokio::time::sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}

/// Connects to one target, and waits for the server's HTTP/2 greeting. `pings` has the interval and the timeout of
/// keep-alive pings.
///
/// # Errors
/// Why there is no connection.
pub(crate) async fn connect(
    target: &Target,
    tls: Option<&Tls>,
    pings: Option<(Duration, Duration)>,
    timeout: Duration,
) -> Result<Channel, DialError> {
    let (greeting, greeted) = oneshot::channel();
    let connector = connector(target.clone(), tls.cloned(), greeting);
    let mut endpoint = Endpoint::from(origin(target, "http"))
        .origin(origin(target, if tls.is_some() { "https" } else { "http" }))
        .user_agent(format!("quorate/{}", quorate_net::version::QUORATE))
        .expect("a version is visible ASCII")
        .tcp_nodelay(true)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES);
    if let Some((interval, answer)) = pings {
        endpoint = endpoint.http2_keep_alive_interval(interval).keep_alive_timeout(answer);
    }
    let connecting = async {
        let channel = endpoint.connect_with_connector(connector).await.map_err(|error| innermost(&error))?;
        match greeted.await {
            Ok(greeting) => greeting.map(|()| channel),
            Err(_) => Err(DialError("error reading server preface: EOF".to_owned())),
        }
    };
    // Zero is no limit; the call that needs the connection may have one.
    let timeout = if timeout.is_zero() { Duration::MAX } else { timeout };
    match tokio::time::timeout(timeout, connecting).await {
        Ok(connected) => connected,
        Err(_) => Err(DialError(format!("transport: Error while dialing: dial {}: i/o timeout", address(target)))),
    }
}

fn address(target: &Target) -> String {
    match &target.socket {
        Socket::Tcp(address) => format!("tcp {address}"),
        Socket::Unix(path) => format!("unix {}", path.display()),
    }
}

/// What requests say they are addressed to.
fn origin(target: &Target, scheme: &'static str) -> Uri {
    let uri = |name: &str| Uri::builder().scheme(scheme).authority(name).path_and_query("/").build();
    uri(&target.name).or_else(|_| uri(NAMELESS)).expect("a scheme, a host and a path make a URI")
}

/// What lies at the bottom of a transport's error.
fn innermost(error: &tonic::transport::Error) -> DialError {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    // A `DialError` has no cause, so it is the last one.
    DialError(causes.last().unwrap_or(error).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(endpoints: &[&str], tls: Option<&Tls>) -> Result<Route, String> {
        let endpoints: Vec<String> = endpoints.iter().map(|&endpoint| endpoint.to_owned()).collect();
        Route::read(&endpoints, tls)
    }

    #[test]
    fn the_first_endpoint_says_how_all_are_protected() {
        let tls = Tls::read(&Default::default()).expect("nothing to read");
        let is_protected = |endpoints: &[&str], tls| route(endpoints, tls).expect("readable").tls.is_some();
        assert!(!is_protected(&["a:1", "https://b:1"], None));
        assert!(is_protected(&["https://b:1", "a:1"], None));
        assert!(is_protected(&["a:1", "http://b:1"], Some(&tls)));
        assert!(!is_protected(&["http://b:1", "a:1"], Some(&tls)));
        assert!(route(&["a:1", "ftp://b"], None).is_err());
    }

    #[test]
    fn a_servers_name_in_requests() {
        let authority = |endpoint: &str| {
            let target = Target::read(endpoint).expect("readable");
            origin(&target, "https").to_string()
        };
        assert_eq!(authority("https://a.b:1"), "https://a.b:1/");
        assert_eq!(authority("[::1]:7"), "https://[::1]:7/");
        assert_eq!(authority("unix:///run/a b"), "https://localhost/");
    }
}
