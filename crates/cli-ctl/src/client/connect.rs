//! Opens a gRPC channel to one of a cluster's endpoints.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_net::client::http2::Pings;

use super::channel::Channel;
use crate::settings::Settings;
use crate::transport::{DialError, Protection, Socket, Target, Tls};

/// How long one endpoint is waited for before the next is tried beside it.
const HEAD_START: Duration = Duration::from_millis(250);
/// The pauses between rounds through all endpoints.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(50);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Servers end connections that are pinged more often than this.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// The endpoints of one client. The first one decides for all whether TLS is used.
#[derive(Clone, Debug)]
pub struct Route {
    pub targets: Vec<Target>,
    pub tls: Option<Tls>,
}

impl Route {
    /// Reads endpoints, of which there is at least one; `tls` is what the settings say of TLS.
    ///
    /// # Errors
    /// An endpoint that can never be reached, whatever runs there.
    pub fn read(endpoints: &[String], tls: Option<&Tls>) -> Result<Self, String> {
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
                let interval = settings.keepalive_time.max(KEEPALIVE_TIME_MIN);
                let pings = Some(Pings { interval, timeout: settings.keepalive_timeout, while_idle: false });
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

/// Connects to one target, and waits for the server's HTTP/2 greeting.
///
/// # Errors
/// Why there is no connection.
pub async fn connect(
    target: &Target,
    tls: Option<&Tls>,
    pings: Option<Pings>,
    timeout: Duration,
) -> Result<Channel, DialError> {
    // Zero is no limit; the call that needs the connection may have one.
    let timeout = if timeout.is_zero() { Duration::MAX } else { timeout };
    match tokio::time::timeout(timeout, Channel::connect(target, tls, pings)).await {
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
}
