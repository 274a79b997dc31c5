//! Chooses the endpoint for each call by round robin, and tries the next endpoint after a failure.

use super::endpoint::{Endpoint, RemoteSettings, Unreachable};
use crate::client::http2::{RequestBody, STREAM_WINDOW_BYTES, WATCH_WINDOW_BYTES, message_body};
use crate::grpc::request::framed;
use crate::grpc::response::{CallResponse, Messages};
use crate::grpc::status::{Code, Status};
use bytes::Bytes;
use futures::Stream;
use futures::future::select_ok;
use http::header::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use quorate_go_compat::urls::Address;
use quorate_proto::Message;
use quorate_proto::method::Method;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// The body of a call that sends framed messages as they come.
fn stream_body(framed: impl Stream<Item = Bytes> + Send + 'static) -> RequestBody {
    let frames = futures::StreamExt::map(framed, |bytes| Ok::<_, Infallible>(Frame::data(bytes)));
    StreamBody::new(frames).map_err(|never: Infallible| match never {}).boxed_unsync()
}

/// A bidirectional streaming call. It stays open until it is dropped.
pub struct Conversation<Answers = Messages> {
    /// Sends framed messages to the server.
    pub requests: mpsc::Sender<Bytes>,
    pub answers: Answers,
}

/// Messages of a conversation that wait to be sent.
const REQUESTS_MAX: usize = 16;

/// Whether a request may be sent to another server although the first server may have received it.
#[derive(Clone, Debug)]
pub enum Repeat {
    Never,
    /// The request changes nothing. Holds its framed message for the retry.
    Harmless(Bytes),
}

/// The connections to one server.
#[derive(Clone)]
struct Server {
    calls: Arc<Endpoint>,
    /// A member closes a connection on which too many answers wait. Watches go on after that, but writes and locks would fail.
    streams: Arc<Endpoint>,
}

impl Server {
    fn new(address: Address) -> Self {
        Self {
            calls: Arc::new(Endpoint::new(address.clone(), STREAM_WINDOW_BYTES)),
            streams: Arc::new(Endpoint::new(address, WATCH_WINDOW_BYTES)),
        }
    }
}

/// A cluster, reached through any of its endpoints.
pub struct Remote {
    settings: Arc<RemoteSettings>,
    endpoints: Mutex<Vec<Server>>,
    turn: AtomicUsize,
    /// Bytes of one answer to calls that are made here.
    answer_bytes_max: usize,
}

impl Remote {
    /// Creates the client without connecting. `answer_bytes_max` limits the size of each response message.
    pub fn new(settings: RemoteSettings, endpoints: Vec<Address>, answer_bytes_max: usize) -> Self {
        let endpoints = endpoints.into_iter().map(Server::new).collect();
        Self {
            settings: Arc::new(settings),
            endpoints: Mutex::new(endpoints),
            turn: AtomicUsize::new(0),
            answer_bytes_max,
        }
    }

    /// The endpoints, as URLs.
    pub fn endpoints(&self) -> Vec<String> {
        self.endpoints.lock().iter().map(|server| server.calls.address.to_string()).collect()
    }

    /// Replaces the list of endpoints, and keeps the connections to those that remain. Returns whether the list
    /// changed.
    pub fn set_endpoints(&self, addresses: Vec<Address>) -> bool {
        let mut endpoints = self.endpoints.lock();
        let is_known = |address: &Address| endpoints.iter().any(|server| server.calls.address == *address);
        if addresses.len() == endpoints.len() && addresses.iter().all(is_known) {
            return false;
        }
        let kept = |address: Address| {
            let known = endpoints.iter().find(|server| server.calls.address == address).cloned();
            known.unwrap_or_else(|| Server::new(address))
        };
        let new = addresses.into_iter().map(kept).collect();
        *endpoints = new;
        true
    }

    /// Returns the endpoints in the order in which to try them: connected ones first, and recently failed ones last.
    /// Opens missing connections in the background.
    fn in_turn(&self, is_stream: bool) -> Vec<Arc<Endpoint>> {
        let chosen = |server: &Server| if is_stream { server.streams.clone() } else { server.calls.clone() };
        let mut endpoints: Vec<Arc<Endpoint>> = self.endpoints.lock().iter().map(chosen).collect();
        if endpoints.len() > 1 {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed) % endpoints.len();
            endpoints.rotate_left(turn);
            for endpoint in endpoints.iter().filter(|endpoint| endpoint.connected().is_none() && !endpoint.rests()) {
                let (endpoint, settings) = (endpoint.clone(), self.settings.clone());
                // It is told to the log; whoever needs it asks again.
                tokio::spawn(async move { endpoint.connect(&settings).await.map(drop) });
            }
            endpoints.sort_by_key(|endpoint| (endpoint.rests(), endpoint.connected().is_none()));
        }
        endpoints
    }

    /// Connects to any endpoint. If all fail, returns the last error, which is a refusal only if all endpoints refused.
    pub async fn reach(&self) -> Result<(), Unreachable> {
        let mut last = Unreachable { reason: "there is no endpoint".to_owned(), is_refusal: true };
        let mut is_refusal = true;
        for endpoint in self.in_turn(false) {
            match endpoint.connect(&self.settings).await {
                Ok(_) => return Ok(()),
                Err(unreachable) => last = unreachable,
            }
            is_refusal &= last.is_refusal;
        }
        Err(Unreachable { is_refusal, ..last })
    }

    /// Sends a request to the first endpoint that accepts it. Adds the headers that gRPC requires to `metadata`.
    pub async fn send(
        &self,
        method: Method,
        metadata: &HeaderMap,
        body: RequestBody,
        repeat: Repeat,
    ) -> Result<CallResponse, Status> {
        let mut body = body;
        let mut last = "there is no endpoint".to_owned();
        let mut endpoints = self.in_turn(matches!(method, Method::Watch | Method::Observe));
        if endpoints.len() > 1 && endpoints[0].connected().is_none() {
            // Nobody is there yet: whoever answers first gets it.
            let connecting = endpoints.iter().map(|endpoint| Box::pin(endpoint.connect(&self.settings)));
            let connected = select_ok(connecting).await.map(drop);
            if let Err(Unreachable { reason, .. }) = connected {
                return Err(Status::new(Code::Unavailable, format!("no endpoint can be reached: {reason}")));
            }
            endpoints.sort_by_key(|endpoint| endpoint.connected().is_none());
        }
        for endpoint in endpoints {
            let connected = match endpoint.connected() {
                Some(sender) => Ok(sender),
                None => endpoint.connect(&self.settings).await,
            };
            let mut sender = match connected {
                Ok(sender) => sender,
                Err(unreachable) => {
                    last = unreachable.reason;
                    continue;
                }
            };
            let request = endpoint.request(method, metadata.clone(), body);
            let mut failure = match sender.try_send_request(request).await {
                Ok(response) => {
                    let answer = CallResponse::new(response);
                    if let Err(status) = &answer
                        && status.code == Code::Unavailable
                    {
                        endpoint.failed(&status.message);
                    }
                    return answer;
                }
                Err(failure) => failure,
            };
            last = failure.error().to_string();
            endpoint.failed(&last);
            body = match (failure.take_message(), &repeat) {
                (Some(unheard), _) => unheard.into_body(),
                (None, Repeat::Harmless(message)) => message_body(message.clone()),
                (None, Repeat::Never) => {
                    let text = format!("the connection to {} was lost: {last}", endpoint.address);
                    return Err(Status::new(Code::Unavailable, text));
                }
            };
        }
        Err(Status::new(Code::Unavailable, format!("no endpoint can be reached: {last}")))
    }

    /// Starts a bidirectional streaming call, and sends the framed message `first`.
    pub async fn converse(&self, method: Method, metadata: &HeaderMap, first: Bytes) -> Result<Conversation, Status> {
        self.converse_with(method, metadata, first, CallResponse::messages).await
    }

    /// Works like [`Self::converse`]. `read` gets the response and the size of the largest message.
    pub async fn converse_with<Answers>(
        &self,
        method: Method,
        metadata: &HeaderMap,
        first: Bytes,
        read: fn(CallResponse, usize) -> Answers,
    ) -> Result<Conversation<Answers>, Status> {
        let (requests, mut sent) = mpsc::channel(REQUESTS_MAX);
        requests.try_send(first).expect("there is room for one");
        let body = stream_body(futures::stream::poll_fn(move |cx| sent.poll_recv(cx)));
        let answer = self.send(method, metadata, body, Repeat::Never).await?;
        Ok(Conversation { requests, answers: read(answer, self.answer_bytes_max) })
    }

    /// Makes a unary call and decodes its response. Fails after `timeout`.
    pub async fn call<Q: Message, A: Message + Default>(
        &self,
        method: Method,
        metadata: &HeaderMap,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, Status> {
        let asking = async {
            let answer = self.send(method, metadata, message_body(framed(request)), Repeat::Never).await?;
            answer.only(self.answer_bytes_max).await
        };
        let late = |_| Status::new(Code::DeadlineExceeded, "no answer in time");
        let answer = tokio::time::timeout(timeout, asking).await.map_err(late)??;
        A::decode(answer).map_err(|error| Status::new(Code::Internal, format!("the answer is no message: {error}")))
    }
}
