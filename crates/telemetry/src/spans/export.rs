//! Exports spans to the collector with OTLP over gRPC. The connection is opened when it is needed.
//!
//! Invariant: spans that the collector does not accept in time are dropped and counted. Only this task waits for the collector.

use super::{Span, otlp};
use crate::metrics::Metrics;
use crate::spans::TracingConfig;
use anyhow::Context;
use bytes::Bytes;
use http::Request;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, TE};
use quorate_net::client::http2::{self, Sender, message_body};
use quorate_net::grpc::request::framed;
use quorate_net::grpc::response::CallResponse;
use quorate_net::grpc::status::{Status, percent_decoded};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::sync::watch;

/// OpenTelemetry's environment variables for the headers of each export, such as an API key. They hold comma-separated
/// `NAME=VALUE` pairs.
const HEADER_VARIABLES: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"];
/// Maximum number of spans in one export request.
const BATCH_SPANS_MAX: usize = 512;
/// Maximum size of a response from the collector.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// How long a batch waits for more spans.
const BATCH_DELAY: Duration = Duration::from_secs(5);
/// Longest wait for the collector, from the connection to its answer.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of the last export, when the server stops.
const LAST_EXPORT_TIMEOUT: Duration = Duration::from_millis(150);

/// Exports spans until the server stops, and then makes one quick attempt to export the rest.
pub async fn run(
    config: TracingConfig,
    mut spans: Receiver<Span>,
    metrics: Arc<Metrics>,
    mut stopped: watch::Receiver<bool>,
) {
    let given = HEADER_VARIABLES.iter().find_map(|name| std::env::var(name).ok()).unwrap_or_default();
    let mut exporter =
        Exporter { config, headers: headers(&given), metrics, connection: None, last_error: String::new() };
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            count = spans.recv_many(&mut batch, BATCH_SPANS_MAX) => {
                if count == 0 {
                    return;
                }
            }
            _ = stopped.wait_for(|stopped| *stopped) => break,
        }
        tokio::select! {
            () = fill_batch(&mut spans, &mut batch) => {}
            _ = stopped.wait_for(|stopped| *stopped) => break,
        }
        exporter.export(&mut batch, EXPORT_TIMEOUT).await;
    }
    while batch.len() < BATCH_SPANS_MAX
        && let Ok(span) = spans.try_recv()
    {
        batch.push(span);
    }
    if !batch.is_empty() {
        exporter.export(&mut batch, LAST_EXPORT_TIMEOUT).await;
    }
}

/// Waits for more until a request is full or time is up.
async fn fill_batch(spans: &mut Receiver<Span>, batch: &mut Vec<Span>) {
    let deadline = tokio::time::Instant::now() + BATCH_DELAY;
    while batch.len() < BATCH_SPANS_MAX {
        match tokio::time::timeout_at(deadline, spans.recv()).await {
            Ok(Some(span)) => batch.push(span),
            Ok(None) | Err(_) => return,
        }
    }
}

/// Parses the headers, and skips invalid ones. The values are secrets, and are never logged.
fn headers(given: &str) -> HeaderMap {
    let pairs = given.split(',').filter_map(|pair| pair.split_once('='));
    let headers = pairs.filter_map(|(name, value)| {
        let value = HeaderValue::from_str(&percent_decoded(value.trim().as_bytes())).ok()?;
        Some((HeaderName::from_bytes(name.trim().as_bytes()).ok()?, value))
    });
    headers.collect()
}

struct Exporter {
    config: TracingConfig,
    headers: HeaderMap,
    metrics: Arc<Metrics>,
    connection: Option<Sender>,
    /// The last error, so that a repeated error is logged only once.
    last_error: String,
}

impl Exporter {
    /// Sends the batch and empties it.
    async fn export(&mut self, batch: &mut Vec<Span>, timeout: Duration) {
        let count = batch.len() as u64;
        let request = framed(&otlp::request(&self.config, batch));
        batch.clear();
        let result = match tokio::time::timeout(timeout, self.send(request)).await {
            Ok(result) => result,
            Err(_) => Err(anyhow::anyhow!("no answer within {timeout:?}")),
        };
        match result {
            Ok(()) => {
                self.metrics.spans.sent.add(count);
                self.last_error.clear();
            }
            Err(error) => {
                self.connection = None;
                self.metrics.spans.dropped.add(count);
                let error = format!("{error:#}");
                if error != self.last_error {
                    tracing::warn!(
                        address = self.config.address.as_str(),
                        error,
                        "the collector of traces does not take spans; they are dropped"
                    );
                    self.last_error = error;
                }
            }
        }
    }

    async fn send(&mut self, body: Bytes) -> anyhow::Result<()> {
        let connection = match self.connection.take() {
            Some(connection) if !connection.is_closed() => self.connection.insert(connection),
            _ => self.connection.insert(connect(&self.config.address).await?),
        };
        connection.ready().await.context("the connection broke")?;
        let mut request = Request::post(format!("http://{}{}", self.config.address, otlp::PATH))
            .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(TE, HeaderValue::from_static("trailers"))
            .body(message_body(body))
            .context("the address makes no URL")?;
        request.headers_mut().extend(self.headers.clone());
        let response = connection.send_request(request).await.context("the request broke")?;
        let answer = async {
            let mut messages = CallResponse::new(response)?.messages(RESPONSE_BYTES_MAX);
            while messages.next().await?.is_some() {}
            Ok(())
        };
        answer.await.map_err(|status: Status| anyhow::anyhow!("gRPC status {}: {}", status.code as u8, status.message))
    }
}

async fn connect(address: &str) -> anyhow::Result<Sender> {
    let stream = quorate_dns::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
    http2::start(stream, address.to_owned(), http2::STREAM_WINDOW_BYTES, None).await.context("it does not speak HTTP/2")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_for_the_collector_are_read_from_one_text() {
        let read = headers("x-api-key=a%20b=c, Second = 2 ,nothing,b\u{e4}d=1");
        assert_eq!(
            (read.len(), &read["x-api-key"], &read["second"]),
            (2, &"a b=c".parse().unwrap(), &"2".parse().unwrap())
        );
    }
}
