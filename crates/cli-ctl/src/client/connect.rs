//! Connects to one of a cluster's endpoints, and retries until the caller gives up.

use std::time::Duration;

use quorate_net::client::channel::{Channel, ChannelSettings};
use quorate_net::client::dial::DialError;
use quorate_net::client::failover::connect_first;
use quorate_net::client::http2::Pings;
use quorate_net::client::target::Endpoints;

use crate::settings::Settings;

/// How long one endpoint is waited for before the next is tried beside it.
const HEAD_START: Duration = Duration::from_millis(250);
/// The pauses between rounds through all endpoints.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(50);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Servers close connections that are pinged more often than this.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// Connects to the first endpoint that answers, beginning at `preferred`, and returns its position. After each failed round,
/// `should_retry` gets the last error. Returns `None` if it gives up.
pub(crate) async fn connect_any(
    settings: &Settings,
    endpoints: &Endpoints,
    preferred: usize,
    mut should_retry: impl FnMut(DialError) -> bool,
) -> Option<(usize, Channel)> {
    let interval = settings.keepalive_time.max(KEEPALIVE_TIME_MIN);
    // On a slow link, a ping waits behind a large request. It must not end a call that is still within its timeout.
    let timeout = settings.keepalive_timeout.max(settings.outage_limit().unwrap_or_default());
    let pings = Pings { interval, timeout, while_idle: false };

    // An endpoint that greets and then stays silent would take a request that another endpoint could serve.
    let probes = endpoints.targets.len() > 1;
    let settings = ChannelSettings {
        probes,
        ..ChannelSettings::for_tool(endpoints.tls.clone(), settings.dial_timeout, Some(pings))
    };
    let targets = endpoints.targets.iter().cycle().skip(preferred).take(endpoints.targets.len());
    let channels: Vec<Channel> =
        targets.map(|target| Channel::new(target.clone(), target.name.clone(), settings.clone())).collect();

    let mut pause = ROUND_PAUSE_MIN;
    loop {
        match connect_first(&channels, HEAD_START).await {
            Ok(offset) => return Some(((preferred + offset) % channels.len(), channels[offset].clone())),
            Err(mut errors) => {
                if !should_retry(errors.pop()?.1) {
                    return None;
                }
            }
        }

        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(ROUND_PAUSE_MAX);
    }
}
