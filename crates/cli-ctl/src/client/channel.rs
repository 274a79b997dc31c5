//! A gRPC connection to one server, which is opened again when a call finds it closed.
//!
//! Invariant: a channel sends each request at most once. Its callers decide what is repeated.

#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc;
use http::header::{HeaderMap, HeaderValue, USER_AGENT};
use http::uri::PathAndQuery;
use http::{Request, Response, Uri};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use quorate_net::client::http2::{self, Pings, RequestBody, Sender, Windows, call_request, message_body};
use quorate_net::grpc::body::Duplex;
use quorate_net::grpc::request::framed;
use quorate_proto::Message;
use quorate_proto::method::Method;

use super::fault::{Fault, first_cause};
use super::replies::Replies;
use crate::transport::{DialError, Greeted, Target, Tls, dial};

/// With smaller windows, a server that answers many small calls closes the connection.
const WINDOWS: Windows = Windows { stream_bytes: 16 << 20, connection_bytes: 16 << 20 };
/// How many waiting requests of a stream are sent together.
const BATCH_REQUESTS_MAX: usize = 256;
/// The authority in requests to a server without a host name, such as one behind a Unix socket.
const NAMELESS: &str = "localhost";

/// A connection to one server. Clones share it.
#[derive(Clone, Debug)]
pub struct Channel(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    target: Target,
    tls: Option<Tls>,
    pings: Option<Pings>,
    origin: Uri,
    user_agent: HeaderValue,
    sender: Mutex<Sender>,
    /// Held by the call that opens the connection again, so that the others wait and share the new one.
    reconnecting: tokio::sync::Mutex<()>,
}

impl Channel {
    /// Connects to a target, and waits for the server's HTTP/2 greeting.
    pub(super) async fn connect(target: &Target, tls: Option<&Tls>, pings: Option<Pings>) -> Result<Self, DialError> {
        let (stream, greeted) = Greeted::new(dial(target, tls).await?);
        let sender = start(Box::new(stream), target, pings).await.map_err(|error| DialError(first_cause(&error)))?;
        greeted.await.unwrap_or_else(|_| Err(DialError("error reading server preface: EOF".to_owned())))?;

        let user_agent = format!("quorate/{}", quorate_net::version::QUORATE);
        Ok(Self(Arc::new(Shared {
            target: target.clone(),
            tls: tls.cloned(),
            pings,
            origin: origin(target, if tls.is_some() { "https" } else { "http" }),
            user_agent: user_agent.try_into().expect("a version is visible ASCII"),
            sender: Mutex::new(sender),
            reconnecting: tokio::sync::Mutex::default(),
        })))
    }

    /// Sends one framed request, and returns its encoded reply of at most `bytes_max`.
    pub async fn unary(
        &self,
        method: Method,
        metadata: HeaderMap,
        framed: Bytes,
        bytes_max: usize,
    ) -> Result<Bytes, Fault> {
        self.open(method, metadata, message_body(framed), bytes_max).await?.only().await
    }

    /// Starts a call, and waits for the headers of its response. Each reply may be `bytes_max` long.
    pub async fn open(
        &self,
        method: Method,
        metadata: HeaderMap,
        body: RequestBody,
        bytes_max: usize,
    ) -> Result<Replies, Fault> {
        let response = self.send(call_request(self.uri(method.path()), metadata, body)).await?;
        Replies::of(response, bytes_max)
    }

    /// Requests a page over the connection of the calls.
    pub async fn get(&self, path: &'static str) -> Result<Response<Incoming>, Fault> {
        let mut request = Request::new(message_body(Bytes::new()));
        *request.uri_mut() = self.uri(path);
        self.send(request).await
    }

    fn uri(&self, path: &'static str) -> Uri {
        let mut parts = self.0.origin.clone().into_parts();
        parts.path_and_query = Some(PathAndQuery::from_static(path));
        Uri::from_parts(parts).expect("only the path has changed")
    }

    async fn send(&self, mut request: Request<RequestBody>) -> Result<Response<Incoming>, Fault> {
        request.headers_mut().insert(USER_AGENT, self.0.user_agent.clone());
        let mut sender = match self.connected() {
            Some(sender) => sender,
            // Dialing has a large future, which would otherwise be a part of every call's.
            None => Box::pin(self.reconnect()).await?,
        };
        sender.send_request(request).await.map_err(Fault::Request)
    }

    async fn reconnect(&self) -> Result<Sender, Fault> {
        let Shared { target, tls, pings, reconnecting, .. } = &*self.0;
        let _alone = reconnecting.lock().await;
        if let Some(sender) = self.connected() {
            return Ok(sender);
        }

        let stream = dial(target, tls.as_ref()).await.map_err(Fault::Dial)?;
        let sender = start(Box::new(stream), target, *pings).await.map_err(Fault::Request)?;
        *self.sender() = sender.clone();
        Ok(sender)
    }

    fn connected(&self) -> Option<Sender> {
        Some(self.sender().clone()).filter(|sender| !sender.is_closed())
    }

    fn sender(&self) -> MutexGuard<'_, Sender> {
        self.0.sender.lock().expect("nothing panics while it holds the sender")
    }
}

async fn start(stream: Box<dyn Duplex>, target: &Target, pings: Option<Pings>) -> hyper::Result<Sender> {
    http2::start_with(stream, target.name.clone(), WINDOWS, pings).await
}

/// Returns the scheme and authority of the requests to a target.
fn origin(target: &Target, scheme: &'static str) -> Uri {
    let uri = |name: &str| Uri::builder().scheme(scheme).authority(name).path_and_query("/").build();
    uri(&target.name).or_else(|_| uri(NAMELESS)).expect("a scheme, a host and a path make a URI")
}

/// Returns the body of a call with a stream of requests. It ends when the sender of `requests` is dropped.
pub fn stream_body(requests: mpsc::Receiver<impl Message + 'static>) -> RequestBody {
    let batches = requests.map(|request| framed(&request)).ready_chunks(BATCH_REQUESTS_MAX);
    StreamBody::new(batches.map(|batch| Ok(Frame::data(Bytes::from(batch.concat()))))).boxed_unsync()
}
