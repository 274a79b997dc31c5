//! The HTTP client below `object_store`. A request times out only when it stalls, and the size of a response is limited.
//!
//! The library's own client can only limit the whole time of an upload.

use crate::listing;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use quorate_go_compat::parse_duration;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// An upload is handed to the connection in slices of so many bytes.
const SLICE_BYTES: usize = 64 << 10;
/// After the last slice, the kernel may still buffer this many bytes of an upload. The timeout allows for sending them at the
/// rate of a slow link.
const BUFFERED_BYTES_MAX: u64 = 4 << 20;
const SLOW_BYTES_PER_S: u64 = 64 << 10;
/// The maximum size of a response, and the part of an error response that is kept, bytes.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
const ERROR_BODY_BYTES_MAX: usize = 300;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Connector {
    /// A request that moves no byte for so long has stalled.
    pub(crate) stall: Duration,
}

impl HttpConnector for Connector {
    /// The library asks with other options for the services that give credentials.
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let option = |key| options.get_config_value(&key).unwrap_or_default();
        let client = reqwest::Client::builder()
            .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(parse_duration(&option(ClientConfigKey::ConnectTimeout)).unwrap_or(CONNECT_TIMEOUT))
            .https_only(option(ClientConfigKey::AllowHttp) != "true")
            .http1_only()
            .build()
            .map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })?;
        Ok(HttpClient::new(StallTimeoutClient { client, stall: self.stall }))
    }
}

#[derive(Debug)]
struct StallTimeoutClient {
    client: reqwest::Client,
    stall: Duration,
}

impl HttpService for StallTimeoutClient {
    fn call<'own, 'call>(&'own self, request: HttpRequest) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(async move {
            let is_listing = request.uri().query().is_some_and(listing::is_listing_query);
            let mut response = self.send(request).await?;
            let mut body = self.receive(&mut response).await?;
            if is_listing && response.status().is_success() {
                body = listing::sanitize(String::from_utf8_lossy(&body).into_owned()).into_bytes();
            }

            let mut buffered_response = HttpResponse::new(body.into());
            (*buffered_response.status_mut(), *buffered_response.headers_mut()) =
                (response.status(), response.headers().clone());
            Ok(buffered_response)
        })
    }
}

impl StallTimeoutClient {
    /// Sends a request, and returns when the response's headers have arrived.
    async fn send(&self, request: HttpRequest) -> Result<reqwest::Response, HttpError> {
        let (head, body) = request.into_parts();
        let buffered = (body.content_length() as u64).min(BUFFERED_BYTES_MAX);
        let limit = self.stall + Duration::from_secs(buffered / SLOW_BYTES_PER_S);

        let (progress, mut slices) = watch::channel(());
        let body = reqwest::Body::wrap(Sliced { body, rest: Bytes::new(), progress });
        let mut sending =
            Box::pin(self.client.request(head.method, head.uri.to_string()).headers(head.headers).body(body).send());
        loop {
            tokio::select! {
                response = &mut sending => return response.map_err(transport_error),
                Ok(()) = slices.changed() => {}
                () = tokio::time::sleep(limit) => return Err(stalled(limit)),
            }
        }
    }

    async fn receive(&self, response: &mut reqwest::Response) -> Result<Vec<u8>, HttpError> {
        let mut body = Vec::new();
        while let Some(chunk) =
            timeout(self.stall, response.chunk()).await.map_err(|_| stalled(self.stall))?.map_err(transport_error)?
        {
            body.extend_from_slice(&chunk);
            if !response.status().is_success() && body.len() > ERROR_BODY_BYTES_MAX {
                // The library reads the text as UTF-8, and the cut may fall into a character.
                body = String::from_utf8_lossy(&body[..ERROR_BODY_BYTES_MAX]).into_owned().into_bytes();
                break;
            }
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other("the answer is too long")));
            }
        }
        Ok(body)
    }
}

fn stalled(limit: Duration) -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, io::Error::other(format!("nothing has moved for {} s", limit.as_secs())))
}

fn transport_error(error: reqwest::Error) -> HttpError {
    let kind = match &error {
        error if error.is_builder() || error.is_redirect() => HttpErrorKind::Unknown,
        error if error.is_connect() => HttpErrorKind::Connect,
        _ => HttpErrorKind::Interrupted,
    };
    // A URL may hold a token.
    HttpError::new(kind, error.without_url())
}

/// A request's body that reports each slice that the connection takes.
struct Sliced {
    body: HttpRequestBody,
    rest: Bytes,
    progress: watch::Sender<()>,
}

impl Body for Sliced {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else { return Poll::Ready(None) };
            self.rest = frame?.into_data().unwrap_or_default();
        }

        self.progress.send_replace(());
        let length = self.rest.len().min(SLICE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64 + self.body.size_hint().lower())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Gets an answer that announces ten bytes, of which the server sends `sent`, one for each tick.
    async fn get(sent: usize) -> Result<Bytes, HttpError> {
        let _ = quorate_net::tls::default_provider().install_default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 4_096]).await.unwrap() > 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n").await.unwrap();
            let mut ticks = tokio::time::interval(Duration::from_millis(300));
            for _ in 0..sent {
                ticks.tick().await;
                stream.write_all(b"x").await.unwrap();
            }
            std::future::pending::<()>().await;
        });

        let http_client = StallTimeoutClient {
            client: reqwest::Client::builder().no_proxy().build().unwrap(),
            stall: Duration::from_secs(2),
        };
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = url.parse().unwrap();
        http_client.call(request).await?.into_body().bytes().await
    }

    #[tokio::test]
    async fn a_transfer_ends_when_it_stalls_and_not_because_it_is_long() {
        let (slow, stalling) = tokio::join!(get(10), get(2));
        assert_eq!(slow.unwrap().len(), 10);
        assert_eq!(stalling.unwrap_err().kind(), HttpErrorKind::Timeout);
    }
}
