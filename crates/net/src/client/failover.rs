//! Connects to the first of several servers that answers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};

use super::channel::{Channel, Responsiveness};
use super::dial::DialError;

/// How long the remaining attempts may take once a server has refused its probe, and so is probably usable.
const GRACE: Duration = Duration::from_millis(500);

/// Tries the channels in order, and returns the position of the first one that connects. If all fail, returns their positions
/// and errors in the order in which they failed.
///
/// The next channel is tried at once after a failure, and beside the others after `head_start`. So a silent server costs no
/// more than that time. A channel whose probe has failed is chosen only if there is no better one.
pub async fn connect_first(channels: &[Channel], head_start: Duration) -> Result<usize, Vec<(usize, DialError)>> {
    let mut untried = 0..channels.len();
    let mut attempts = FuturesUnordered::new();
    let mut errors = Vec::new();
    let mut doubtful = BTreeSet::new();

    loop {
        match untried.next() {
            Some(position) => attempts.push(async move { (position, channels[position].connect().await) }),
            None if attempts.is_empty() => break,
            None => {}
        }

        let has_usable = matches!(doubtful.first(), Some((Responsiveness::Refused, _)));
        tokio::select! {
            attempt = attempts.select_next_some() => match attempt {
                (position, Ok(_)) => match channels[position].responsiveness() {
                    Responsiveness::Answered => return Ok(position),
                    responsiveness => doubtful.extend([(responsiveness, position)]),
                },
                (position, Err(error)) => errors.push((position, error)),
            },
            () = tokio::time::sleep(head_start), if !untried.is_empty() => {}
            () = tokio::time::sleep(GRACE), if untried.is_empty() && has_usable => break,
        }
    }
    doubtful.first().map(|&(_, position)| position).ok_or(errors)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::channel::ChannelSettings;
    use crate::client::target::Target;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    fn channel(endpoint: &str) -> Channel {
        let settings = ChannelSettings::for_tool(None, Duration::ZERO, None);
        Channel::new(Target::read(endpoint).unwrap(), endpoint.to_owned(), settings)
    }

    async fn listening() -> (TcpListener, Channel) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let channel = channel(&listener.local_addr().unwrap().to_string());
        (listener, channel)
    }

    #[tokio::test]
    async fn a_server_is_found_behind_a_dead_one_and_a_silent_one() {
        let ((_silent, to_silent), (good, to_good)) = (listening().await, listening().await);
        let greet = async {
            let (mut stream, _) = good.accept().await.unwrap();
            stream.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
            stream
        };

        let channels = [channel("unix:///nosuch/s"), to_silent, to_good];
        let (first, _stream) = tokio::join!(connect_first(&channels, Duration::from_millis(1)), greet);
        assert_eq!(first, Ok(2));
    }

    #[tokio::test]
    async fn every_failure_is_reported() {
        let channels = [channel("unix:///nosuch/a"), channel("unix:///nosuch/b")];
        let errors = connect_first(&channels, Duration::MAX).await.unwrap_err();
        let reasons: Vec<_> = errors.iter().map(|(position, error)| (*position, error.reason())).collect();
        assert_eq!(reasons, [(0, "no such file or directory"), (1, "no such file or directory")]);

        assert_eq!(connect_first(&[], Duration::ZERO).await, Err(Vec::new()));
    }
}
