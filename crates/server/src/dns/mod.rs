//! The member's DNS server (`--quorate-dns-listen`), which publishes the instances below one prefix of keys.
//!
//! It has a thread of its own with a low priority, and its own copy of the zone, which a watch keeps current. A query never touches
//! the store, so an overload of queries takes no lock that other clients need. Only a response that denies a name needs a quorum.

mod age;
mod confirmation;
mod follow;
mod hosts;
mod tcp;
mod udp;

use age::Age;
use anyhow::Context;
use confirmation::Confirmation;
use parking_lot::Mutex;
use quorate_dns::{Response, Transport, Zone};
use quorate_member::MemberHandle;
use quorate_net::listen::listen_tcp;
use quorate_net::thread::spawn_low_priority;
use quorate_server_config::DnsSettings;
use quorate_store::reader::StoreReader;
use quorate_telemetry::metrics::Metrics;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;
use tokio::sync::{Notify, watch};

/// The sockets of the DNS server, before it serves them.
pub(crate) struct DnsServer {
    settings: DnsSettings,
    tcp: std::net::TcpListener,
    udp: std::net::UdpSocket,
}

/// The state that the server's tasks share. They all run on one thread, so the lock is never contended.
struct DnsState {
    zone: Mutex<Zone>,
    /// Whether the zone was read from a store that can be trusted, and has followed it since.
    is_current: AtomicBool,
    /// Wakes the tasks that look up new host names.
    changed: Notify,
    age: Option<Arc<Age>>,
    confirmation: Arc<Confirmation>,
    /// True while the member is withdrawn. Its zone then falls behind, and other members can answer.
    withdrawn: watch::Receiver<bool>,
    member: MemberHandle,
    reader: StoreReader,
    metrics: Arc<Metrics>,
}

impl DnsServer {
    /// Opens the UDP and TCP sockets. It must be called within a tokio runtime.
    pub(crate) fn bind(settings: &DnsSettings) -> anyhow::Result<Self> {
        let bind = || {
            let tcp = listen_tcp(&settings.host, settings.port)?.into_std()?;
            let udp = udp::bind(tcp.local_addr()?)?;
            anyhow::Ok(Self { settings: settings.clone(), tcp, udp })
        };
        let address = quorate_dns::authority(&settings.host, settings.port);
        bind().with_context(|| format!("--quorate-dns-listen: cannot listen on {address}"))
    }

    /// Serves queries until the process ends. They fail until `readiness` is true, since the store may be far behind until then.
    pub(crate) fn start(
        self,
        member: &MemberHandle,
        metrics: Arc<Metrics>,
        readiness: watch::Receiver<bool>,
        withdrawn: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        let Self { settings, tcp, udp } = self;
        tracing::info!(address = tcp.local_addr()?.to_string(), "serving DNS");

        // An error must not drop this runtime inside the caller's, because tokio would panic and so hide the error.
        let runtime = ManuallyDrop::new(tokio::runtime::Builder::new_current_thread().enable_all().build()?);
        let (tcp, udp) = {
            let _entered = runtime.enter();
            (tokio::net::TcpListener::from_std(tcp)?, tokio::net::UdpSocket::from_std(udp)?)
        };

        let zone = Mutex::new(Zone::new(settings.origin.clone(), settings.prefix.as_ref()));
        let state = Arc::new(DnsState {
            zone,
            is_current: AtomicBool::new(false),
            changed: Notify::new(),
            age: settings.max_age.map(|max| Age::start(member.clone(), max)),
            confirmation: Confirmation::start(member.clone()),
            withdrawn,
            member: member.clone(),
            reader: member.reader().clone(),
            metrics,
        });
        runtime.spawn(hosts::run(state.clone()));
        runtime.spawn(udp::serve(udp, state.clone()));
        runtime.spawn(tcp::serve(tcp, state.clone()));

        let following = async move { follow::run(&settings, &state, readiness).await };
        spawn_low_priority("dns", move || runtime.block_on(following)).context("cannot start the thread for DNS")?;
        Ok(())
    }
}

impl DnsState {
    /// Answers from the zone as it is. A denial must not be sent, but replaced by [`Self::respond_confirmed`].
    fn respond(&self, message: &[u8], transport: Transport) -> Option<Response> {
        self.metrics.counts.dns_queries.increment();
        self.zone.lock().respond(message, transport, self.may_answer())
    }

    /// Answers once the zone has every write that was acknowledged before the query `arrived`, or else with SERVFAIL.
    async fn respond_confirmed(&self, message: &[u8], transport: Transport, arrived: Instant) -> Option<Vec<u8>> {
        let is_current = self.confirmation.confirm(arrived).await && self.may_answer();
        Some(self.zone.lock().respond(message, transport, is_current)?.bytes)
    }

    fn may_answer(&self) -> bool {
        self.is_current()
            && self.age.as_ref().is_none_or(|age| age.is_within_bound())
            && !self.member.status().is_superseded
            && !*self.withdrawn.borrow()
    }

    /// Returns whether the zone can be trusted. The zone must be read again if its store turned out wrong.
    fn is_current(&self) -> bool {
        if self.reader.health().is_quarantined() {
            self.is_current.store(false, Relaxed);
        }
        self.is_current.load(Relaxed)
    }
}
