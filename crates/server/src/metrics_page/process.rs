//! Metrics of the process, from the operating system and the runtime.

use crate::state::ServerState;
use quorate_telemetry::metrics::common::{client_memory, process_metrics};
use quorate_telemetry::metrics::exposition::{Exposition, label};

pub(super) fn process(out: &mut Exposition, server: &ServerState) {
    process_metrics(out, server.threads.tasks());
    client_memory(out, &server.memory_pool);
    scrapes_and_certificates(out, server);
}

fn scrapes_and_certificates(out: &mut Exposition, server: &ServerState) {
    let metrics = &server.metrics;
    // A scrape always counts itself as in flight, and never fails.
    out.gauge("promhttp_metric_handler_requests_in_flight", "Current number of scrapes being served.").show(1u64);
    out.counter("promhttp_metric_handler_requests_total", "Total number of scrapes by HTTP status code.").show_each([
        (label("code", 200), metrics.scrapes.get()),
        (label("code", 500), 0),
        (label("code", 503), 0),
    ]);
    if !server.certificates.is_empty() {
        out.gauge(
            "quorate_certificate_not_after_seconds",
            "Expiry of the certificate that this member shows to clients or peers, in seconds since 1970.",
        )
        .show_each(server.certificates.iter().map(|(side, tls)| (label("shown_to", side), tls.not_after())));
    }
}
