//! One check of an instance: a connection, an HTTP request, or a command.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper::{Request, Uri, header};
use hyper_util::rt::TokioIo;
use quorate_dns::instance::parse_address;
use quorate_go_compat::{duration_text, io_text};

use crate::child;
use crate::ctl::failure::Failure;
use crate::ctl::transport::{Stream, Tls, TlsFiles};

/// A way to find out whether an instance works.
pub(super) enum Check {
    /// The instance accepts a connection.
    Tcp { host: String, port: u16 },
    /// The answer to a GET has a status from 200 to 399.
    Http { url: Uri, host: String, port: u16, tls: Option<Tls> },
    /// A line for `sh -c` ends with the code 0.
    Command(String),
}

impl Check {
    pub(super) fn tcp(address: &str) -> Result<Self, Failure> {
        match parse_address(address) {
            Some((host, port @ 1..)) => Ok(Self::Tcp { host: host.to_string(), port }),
            _ => Err(Failure::arguments(format!("--check-tcp needs an address like 10.0.0.7:80, not {address:?}"))),
        }
    }

    pub(super) fn http(text: &str) -> Result<Self, Failure> {
        let wrong =
            || Failure::arguments(format!("--check-http needs a URL like http://10.0.0.7/health, not {text:?}"));
        let url: Uri = text.parse().map_err(|_| wrong())?;
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (url.scheme_str(), url.authority()) else {
            return Err(wrong());
        };
        let (host, port) = parse_address(&format!("{scheme}://{authority}")).ok_or_else(wrong)?;

        // The service has nothing to do with the cluster's authority, so the system's are trusted.
        let tls = (scheme == "https").then(|| Tls::read(&TlsFiles::default())).transpose().map_err(Failure::failed)?;
        Ok(Self::Http { host: host.to_string(), port, tls: tls.map(|tls| tls.for_http1()), url })
    }

    /// Runs the check once, or until `stop` is ready.
    ///
    /// # Errors
    /// The reason why it does not pass, for the user.
    pub(super) async fn run(&self, timeout: Duration, stop: impl Future<Output = ()>) -> Result<(), String> {
        match self {
            Self::Tcp { host, port } => {
                let connected = within(timeout, stop, async { connect(host, *port).await.map(drop) }).await;
                connected.map_err(|reason| format!("{}: {reason}", quorate_dns::authority(host, *port)))
            }
            Self::Http { url, host, port, tls } => {
                let answered = within(timeout, stop, get(url, host, *port, tls.as_ref())).await;
                answered.map_err(|reason| format!("{url}: {reason}"))
            }
            Self::Command(line) => {
                child::run_line(line, &[], timeout, stop).await.map_err(|reason| format!("{line}: {reason}"))
            }
        }
    }
}

async fn within(
    timeout: Duration,
    stop: impl Future<Output = ()>,
    check: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    tokio::select! {
        outcome = check => outcome,
        _ = tokio::time::timeout(timeout, stop) => Err(format!("no answer within {}", duration_text(timeout))),
    }
}

async fn connect(host: &str, port: u16) -> Result<Stream, String> {
    let stream = quorate_dns::connect((host, port)).await.map_err(|error| io_text::reason(&error))?;
    Ok(Box::new(stream))
}

async fn get(url: &Uri, host: &str, port: u16, tls: Option<&Tls>) -> Result<(), String> {
    let mut stream = connect(host, port).await?;
    if let Some(tls) = tls {
        stream = tls.protect(stream, host).await?;
    }

    let request =
        Request::get(url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path())))
            .header(header::HOST, url.authority().map_or(host, |authority| authority.as_str()))
            .header(header::USER_AGENT, "quorate-check")
            .header(header::CONNECTION, "close")
            .body(Empty::<Bytes>::new())
            .map_err(|error| error.to_string())?;

    // The connection is driven here, not in a task, so that it ends with the check.
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let driven = async {
        let _ = connection.await;
        std::future::pending().await
    };
    let status = tokio::select! {
        response = sender.send_request(request) => response.map_err(|error| error.to_string())?.status(),
        never = driven => never,
    };

    if status.is_success() || status.is_redirection() { Ok(()) } else { Err(format!("status {status}")) }
}
