//! One health check of an instance: a connection, an HTTP request, or a command.

use std::time::Duration;

use http_body_util::Full;
use hyper::{Request, Uri, header};
use quorate_dns::authority;
use quorate_dns::instance::parse_address;
use quorate_go_compat::{duration_text, io_text};
use quorate_net::client::http1;

use quorate_cli_common::child::{self, LastLine};
use quorate_cli_common::failure::Failure;
use quorate_net::client::tls::{Tls, TlsFiles};
use quorate_net::socket::Socket;
use quorate_net::tls::{Stream, handshake_text};

/// An HTTP check passes after so many bytes of a body that goes on.
const BODY_BYTES_MAX: usize = 64 << 10;

/// A way to find out whether an instance works.
pub(super) enum Check {
    /// The instance accepts a connection.
    Tcp { host: String, port: u16 },
    /// The answer to a GET has a status from 200 to 399, and its body arrives.
    Http { url: Uri, host: String, port: u16, tls: Option<Tls> },
    /// A line for `sh -c` ends with the code 0.
    Command(String),
}

/// The reason why a check does not pass.
#[derive(Clone)]
pub(super) struct CheckError {
    /// The text for this process's own output.
    pub(super) text: String,
    /// The text for other users. It leaves out a URL's query and a command's arguments, which may hold passwords.
    pub(super) public: String,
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

        // The service is unrelated to the cluster's CA, so the system's CAs are trusted.
        let tls = (scheme == "https").then(|| Tls::read(&TlsFiles::default())).transpose().map_err(Failure::failed)?;
        Ok(Self::Http { host: host.to_string(), port, tls: tls.map(|tls| tls.for_http1()), url })
    }

    /// Runs the check once, or until `stop` is ready.
    ///
    /// # Errors
    /// The reason why it does not pass, for the user.
    pub(super) async fn run(&self, timeout: Duration, stop: impl Future<Output = ()>) -> Result<(), CheckError> {
        match self {
            Self::Tcp { host, port } => {
                let connected = within(timeout, stop, async { connect(host, *port).await.map(drop) }).await;
                connected.map_err(|reason| {
                    let text = format!("{}: {reason}", authority(host, *port));
                    CheckError { public: text.clone(), text }
                })
            }
            Self::Http { url, host, port, tls } => {
                let answered = within(timeout, stop, get(url, host, *port, tls.as_ref())).await;
                answered.map_err(|reason| CheckError {
                    text: format!("{url}: {reason}"),
                    public: format!("GET {}{}: {reason}", authority(host, *port), url.path()),
                })
            }
            Self::Command(line) => {
                let last_line = LastLine::default();
                let Err(reason) = child::run_shell_command(line, &[], Some(&last_line), timeout, stop).await else {
                    return Ok(());
                };

                let program = line.split_whitespace().next().filter(|word| !word.contains('=')).unwrap_or("sh");
                let output = last_line.read().await;
                let colon = if output.is_empty() { "" } else { ": " };
                Err(CheckError {
                    text: format!("{line}: {reason}"),
                    public: format!("{program}: {reason}{colon}{output}"),
                })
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

async fn connect(host: &str, port: u16) -> Result<Socket, String> {
    quorate_dns::connect((host, port)).await.map(Socket::Tcp).map_err(|error| io_text::reason(&error))
}

async fn get(url: &Uri, host: &str, port: u16, tls: Option<&Tls>) -> Result<(), String> {
    let socket = connect(host, port).await?;
    let refused = |error| format!("authentication handshake failed: {}", handshake_text(&error));
    let stream = match tls {
        Some(tls) => tls.handshake(socket, host).await.map_err(refused)?,
        None => Stream::Plain(socket),
    };

    let request =
        Request::get(url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path())))
            .header(header::HOST, url.authority().map_or(host, |authority| authority.as_str()))
            .header(header::USER_AGENT, "quorate-check")
            .header(header::CONNECTION, "close")
            .body(Full::default())
            .map_err(|error| error.to_string())?;

    let http1::Response { head, body } = http1::send(stream, request).await.map_err(|error| error.to_string())?;
    if !head.status.is_success() && !head.status.is_redirection() {
        return Err(format!("status {}", head.status));
    }

    // A service that hangs may still send its headers.
    let skipped = body.skip(BODY_BYTES_MAX).await;

    // Any other body ends with its connection, which many servers close without the last message of TLS, or with a reset.
    let has_marked_end =
        [header::CONTENT_LENGTH, header::TRANSFER_ENCODING].iter().any(|name| head.headers.contains_key(name));
    if has_marked_end { skipped.map_err(|error| http1::FetchError::Http(error).to_string()) } else { Ok(()) }
}
