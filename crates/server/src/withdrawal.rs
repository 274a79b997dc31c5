//! A member that cannot serve while others can *withdraws*: it makes its clients leave, as a dead member would.
//!
//! An error does not achieve that, because most clients stay with a member that answers, and Go's never repeats a write. So the
//! member ends its connections and closes its client ports, since only that fails the TCP check of a load balancer.
//!
//! | state | withdrawn |
//! |---|---|
//! | superseded, waits to join, or waits for a takeover | always |
//! | displaced, quarantined, or its audit log fails | while others can serve, since it may otherwise hold the last copy |
//!
//! A member that only lacks a leader does not withdraw, and neither does etcd's.

use parking_lot::Mutex;
use quorate_member::peer::{Impairment, can_others_serve};
use quorate_member::{CallError, RunningMember};
use quorate_net::listen::Listener;
use quorate_net::log_throttle::LogThrottle;
use quorate_net::ticker;
use std::time::Duration;
use tokio::sync::watch;

const QUARANTINED: &str = "quorate: this member is quarantined until it has replaced its corrupt data (alarm CORRUPT)";
const UNAUDITED: &str = "quorate: this member cannot write its audit log";

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// An impaired member takes clients again after so many checks in a row without a confirmation. One may fail by chance.
const UNCONFIRMED_CHECKS_MAX: u32 = 2;

/// Whether a running member has withdrawn, and why.
#[derive(Default)]
pub(crate) struct Withdrawal {
    reason: Mutex<Option<String>>,
    /// Connections and their streams end while this is true.
    disconnects: watch::Sender<bool>,
}

impl Withdrawal {
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.lock().clone()
    }

    /// Returns a signal that is true while the member is withdrawn or stops.
    pub(crate) fn disconnects(&self) -> watch::Receiver<bool> {
        self.disconnects.subscribe()
    }

    /// Asks all connections of clients to end.
    pub(crate) fn disconnect(&self) {
        self.disconnects.send_replace(true);
    }

    fn begin(&self, reason: &str) {
        if self.reason.lock().replace(reason.to_owned()).is_none() {
            self.disconnect();
            tracing::warn!(reason, "this member withdraws from its clients, so that they use the other members");
        }
    }

    fn end(&self, why: &str) {
        if self.reason().is_some() {
            self.disconnects.send_replace(false);
            *self.reason.lock() = None;
            tracing::warn!(reason = why, "this member accepts clients again");
        }
    }

    /// Withdraws while the member is impaired and others can serve. Never returns.
    pub(crate) async fn monitor(&self, member: &RunningMember) {
        let mut unconfirmed_checks = 0_u32;
        loop {
            ticker::tick(CHECK_INTERVAL).await;
            let Some(impairment) = Impairment::of(member.peers().config()) else {
                self.end("it can serve");
                continue;
            };

            // A quarantined member has no copy to save, and its repair may fill the link over which it would ask.
            let has_other_leader = member.handle().status().leader != 0 && !member.handle().is_leader();
            let stays_withdrawn = impairment == Impairment::Quarantined && has_other_leader && self.reason().is_some();
            if stays_withdrawn || can_others_serve(member.peers(), impairment).await {
                unconfirmed_checks = 0;
                match impairment {
                    Impairment::Displaced => self.begin(&CallError::Displaced.to_string()),
                    Impairment::Quarantined => self.begin(QUARANTINED),
                    Impairment::Unaudited => self.begin(UNAUDITED),
                }
            } else {
                unconfirmed_checks = unconfirmed_checks.saturating_add(1);
                if unconfirmed_checks >= UNCONFIRMED_CHECKS_MAX {
                    self.end("the others cannot serve without it, and its data may have to be saved");
                }
            }
        }
    }
}

/// Keeps a client port closed until `until` ends, and returns it as soon as it is open again.
pub(crate) async fn close_until(listener: Listener, until: impl Future<Output = ()>) -> Option<Listener> {
    let address = listener.address.to_string();
    let closed = listener
        .close()
        .inspect_err(|error| tracing::error!(address, %error, "this client port stays closed until a restart"))
        .ok()?;
    until.await;

    let errors = LogThrottle::new();
    loop {
        match closed.reopen() {
            Ok(listener) => return Some(listener),
            Err(error) if errors.is_due() => {
                tracing::error!(address, %error, "cannot open this client port again; the member keeps trying");
            }
            Err(_) => {}
        }
        ticker::tick(CHECK_INTERVAL).await;
    }
}
