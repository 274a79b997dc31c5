//! Looks at the cluster behind a watch, because a proxy keeps the watch open when it has lost its members or they were replaced.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use quorate_net::client::channel::Channel;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep};

use crate::action::only_cluster::about;
use crate::client::Client;

/// The pause between two looks, and the least time that a member gets to answer.
const INTERVAL: Duration = Duration::from_secs(5);
/// A connection that receives this many bytes a second carries events. The refusals of a proxy without members are far less.
const EVENT_BYTES_PER_S: u64 = 2 << 10;

/// A reason why the watch may be missing events.
#[derive(Debug, PartialEq)]
pub(super) enum Finding {
    /// The cluster has another timeline, or its revision has gone back. The watch waits for a revision of the old history.
    Replaced,
    /// No member answers at the watch's endpoint.
    Silent { since: Instant },
}

/// The result of one look.
pub(super) enum Look {
    Seen {
        timeline: u64,
        revision: i64,
    },
    Refused,
    /// The answer waits behind events on a slow line.
    Delayed,
    Unanswered,
}

/// Returns endless looks at the endpoint of `client`. Each begins when it is awaited.
pub(super) fn looks(client: Client, key: Bytes) -> impl Stream<Item = Look> {
    stream::unfold((client.channel(), client.pinned(), key), |(watched, mut client, key)| async move {
        let received = || watched.as_ref().map_or(0, Channel::received_bytes);
        let (began, before) = (Instant::now(), received());
        let look = match look(&mut client, key.clone()).await {
            Look::Unanswered if received() - before > EVENT_BYTES_PER_S * began.elapsed().max(INTERVAL).as_secs() => {
                Look::Delayed
            }
            look => look,
        };
        Some((look, (watched, client, key)))
    })
}

async fn look(client: &mut Client, key: Bytes) -> Look {
    let limit = client.settings().command_timeout.max(INTERVAL);
    // Only the status shows silence. A read may also be late because of a rate limit or an election.
    let timeline = match about(client, Some(Instant::now() + limit)).await {
        Ok(status) => status.timeline,
        Err(error) if matches!(error.code, Code::Unavailable | Code::DeadlineExceeded) => return Look::Unanswered,
        Err(_) => return Look::Refused,
    };

    let count = pb::RangeRequest { key, count_only: true, ..Default::default() };
    match client.call(count, Some(Instant::now() + limit)).await {
        Ok(read) => Look::Seen { timeline, revision: read.header.unwrap_or_default().revision },
        Err(_) => Look::Refused,
    }
}

/// Takes a look at each [`INTERVAL`], until one does not fit the `known` timeline and revision.
pub(super) async fn first_finding(looks: impl Stream<Item = Look>, known: u64, mut known_revision: i64) -> Finding {
    let mut looks = pin!(looks);
    loop {
        sleep(INTERVAL).await;
        let since = Instant::now();
        match looks.next().await.unwrap_or(Look::Unanswered) {
            Look::Seen { timeline, revision } if revision < known_revision || timeline != 0 && timeline != known => {
                return Finding::Replaced;
            }
            Look::Seen { revision, .. } => known_revision = revision,
            // A watch may outlive its login or its permission. Only the end of the watch ends the command.
            Look::Refused | Look::Delayed => {}
            Look::Unanswered => return Finding::Silent { since },
        }
    }
}

/// Gives an interrupted watch time to resume, since its next endpoint may be without members too.
pub(super) async fn silence() -> Finding {
    let since = Instant::now();
    sleep(2 * INTERVAL).await;
    Finding::Silent { since }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(timeline: u64, revision: i64) -> Look {
        Look::Seen { timeline, revision }
    }

    #[tokio::test(start_paused = true)]
    async fn a_replacement_is_found_after_refused_looks() {
        for replaced in [seen(2, 9), seen(1, 8), seen(0, 8)] {
            let (began, looks) = (Instant::now(), [Look::Refused, seen(1, 9), Look::Refused, replaced]);
            assert_eq!(first_finding(stream::iter(looks), 1, 7).await, Finding::Replaced);
            assert_eq!(began.elapsed(), 4 * INTERVAL);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_unanswered_look_is_silence() {
        let looks = [seen(1, 7), Look::Refused, seen(0, 8), Look::Unanswered, seen(2, 1)];
        let since = Instant::now() + 4 * INTERVAL;
        assert_eq!(first_finding(stream::iter(looks), 1, 7).await, Finding::Silent { since });
    }
}
