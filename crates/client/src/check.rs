//! Checks of an instance's health: a connection, an HTTP request, a command, or a function of the application.

use std::ffi::OsString;
use std::io;
use std::pin::Pin;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::error::{Error, Result};

/// The default time from one check to the next, and the default timeout. `quorate ctl register` has the same.
const TIME_DEFAULT: Duration = Duration::from_secs(2);

/// One run of a check. Its error says why the instance is unhealthy.
type Run = Pin<Box<dyn Future<Output = std::result::Result<(), String>> + Send>>;

/// A way to find out whether an instance works, for
/// [`Namespace::register_checked`](crate::Namespace::register_checked).
pub struct Check {
    start: Box<dyn FnMut() -> Run + Send>,
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
    pub(crate) failures: u32,
}

impl Check {
    /// Passes when the function's future returns `Ok`. The future is dropped at the timeout, and must not block its
    /// thread.
    pub fn new<F, E>(mut check: impl FnMut() -> F + Send + 'static) -> Self
    where
        F: Future<Output = std::result::Result<(), E>> + Send + 'static,
        E: ToString,
    {
        let start = move || -> Run {
            let running = check();
            Box::pin(async move { running.await.map_err(|error| error.to_string()) })
        };
        Self { start: Box::new(start), interval: TIME_DEFAULT, timeout: TIME_DEFAULT, failures: 1 }
    }

    /// Passes when `HOST:PORT` accepts a connection.
    pub fn tcp(address: impl Into<String>) -> Self {
        let address = address.into();
        Self::new(move || {
            let connecting = TcpStream::connect(address.clone());
            async move { connecting.await.map(drop) }
        })
    }

    /// Passes when a GET of the URL has a status from 200 to 399. For `https`, pass your own HTTP client to
    /// [`Self::new`].
    ///
    /// # Errors
    /// The URL does not have the form `http://HOST[:PORT][/PATH]`.
    pub fn http(url: &str) -> Result<Self> {
        let wrong = Error::InvalidSetting("a check's URL must have the form http://HOST[:PORT][/PATH]");
        let Some(rest) = url.strip_prefix("http://").filter(|rest| rest.bytes().all(|byte| byte.is_ascii_graphic()))
        else {
            return Err(wrong);
        };
        let rest = rest.split('#').next().unwrap_or(rest);
        let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if host.is_empty() || host.contains('@') {
            return Err(wrong);
        }

        let has_port = host.contains(':') && !host.ends_with(']');
        let address = if has_port { host.to_owned() } else { format!("{host}:80") };
        let path = path.strip_prefix('/').unwrap_or(path);
        let request =
            format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: quorate-check\r\nConnection: close\r\n\r\n");
        Ok(Self::new(move || get(address.clone(), request.clone())))
    }

    /// Passes when the program ends with the code 0. At the timeout the program is killed, but not what it has started.
    pub fn command(program: impl Into<OsString>, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        let mut command = Command::new(program.into());
        command.args(arguments.into_iter().map(Into::into)).stdin(Stdio::null()).kill_on_drop(true);
        Self::new(move || {
            let ended = command.status();
            async move {
                let status = ended.await?;
                if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
            }
        })
    }

    /// Sets the time from one check to the next. The default is 2 s.
    #[must_use]
    pub fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Sets the time after which a check has failed. The default is 2 s.
    #[must_use]
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets how many failures in a row withdraw the instance. The default is 1.
    #[must_use]
    pub fn withdraw_after(self, failures: u32) -> Self {
        Self { failures, ..self }
    }

    pub(crate) async fn run(&mut self) -> std::result::Result<(), String> {
        let timeout = self.timeout;
        tokio::time::timeout(timeout, (self.start)())
            .await
            .unwrap_or_else(|_| Err(format!("no answer within {timeout:?}")))
    }
}

/// Sends a request, and reads the response only as far as its status.
async fn get(address: String, request: String) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;

    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await?;
    match start.strip_prefix(b"HTTP/1.") {
        Some([_, b' ', b'2' | b'3', _, _]) => Ok(()),
        Some([_, b' ', status @ ..]) => Err(io::Error::other(format!("status {}", status.escape_ascii()))),
        _ => Err(io::Error::other("the answer is not HTTP")),
    }
}
