//! The lease service.

use crate::api::client::Client;
use crate::api::ending::Ending;
use crate::api::kv::{done, unexpected};
use crate::api::{Call, Reply};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{Stream, StreamExt};
use http_body::Body;
use quorate_member::backend::Urgency;
use quorate_member::board::CallError;
use quorate_member::metrics::StreamFailure;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::{MessageReader, framed};
use quorate_net::grpc::status::Status;
use quorate_net::method::Method;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use quorate_proto::quoratepb::LeaseRenew;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::Act;
use quorate_store::error::Error;
use quorate_store::feature_level::FeatureLevel;
use quorate_store::outcome::ReplyBody;
use quorate_store::quota::LEASE_BYTES;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The longest TTL, seconds (etcd's figure).
const TTL_S_MAX: i64 = 9_000_000_000;

/// Ids drawn for one grant before giving up: a second draw is a matter of 1 in 2^63 times the number of leases.
const DRAWS_MAX: usize = 4;

/// Renewals of one stream under way at a time.
const RENEWALS_MAX: usize = 256;

/// Renewals of all streams under way at a time, beside one for each stream: a part of the commands that may wait.
pub(super) const RENEWALS_OF_ALL_MAX: usize = 8_192;

pub(super) async fn grant(call: &Call, request: LeaseGrantRequest) -> Result<Bytes, Status> {
    let response = run_grant(&call.client().await?, request).await?;
    Ok(framed(&response))
}

/// Grants a lease; id 0: one is drawn.
pub(super) async fn run_grant(client: &Client, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
    let surface = &client.surface;
    if request.ttl > TTL_S_MAX {
        return Err(Error::LeaseTtlTooLarge.into());
    }
    surface.admit(LEASE_BYTES, |_| true).await?;
    let ttl = request.ttl.max(surface.backend.limits().lease_ttl_s_min);
    let mut draws = 0;
    loop {
        let drawn = request.id == 0;
        let id = if drawn { surface.backend.new_lease_id() } else { request.id };
        draws += 1;
        match client.propose(Operation::LeaseGrant(LeaseGrantRequest { ttl, id })).await {
            Err(CallError::Store(Error::LeaseExists)) if drawn && draws < DRAWS_MAX => {}
            Err(error) => return Err(error.into()),
            Ok(applied) => {
                let header = Some(surface.header(applied.revision));
                return match applied.body {
                    ReplyBody::Lease { id, ttl_s } => {
                        Ok(LeaseGrantResponse { header, id, ttl: ttl_s, error: String::new() })
                    }
                    body => Err(unexpected(&body)),
                };
            }
        }
    }
}

pub(super) async fn revoke(call: &Call, request: LeaseRevokeRequest) -> Result<Bytes, Status> {
    let applied = call.propose(Operation::LeaseRevoke(request)).await?;
    Ok(done(&call.surface, &applied))
}

/// Renews the lease of each message until the caller has no more; the answers come in the order of the messages.
pub(super) fn keep_alive<B>(call: Call, reader: MessageReader<B>) -> Reply
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let ending = Ending::new(&call);
    let renewals = Renewals {
        call: Arc::new(call),
        reader,
        under_way: FuturesOrdered::new(),
        urgency: Urgency::Awaited,
        end: None,
    };
    ending.limit(Box::pin(renewals))
}

/// The renewals of one call. A renewal waits for a quorum, and a client may hold tens of thousands of
/// leases on one stream: so many are under way at a time, and what is answered together is sent together.
struct Renewals<B> {
    call: Arc<Call>,
    reader: MessageReader<B>,
    under_way: FuturesOrdered<BoxFuture<'static, Result<Bytes, Status>>>,
    /// Of the next renewal. Clients open a stream for each renewal that they wait for, and keep one open for all others.
    urgency: Urgency,
    /// The caller has no more to say (`Ok`), or the call failed.
    end: Option<Result<(), Status>>,
}

impl<B: Body<Data = Bytes> + Unpin> Renewals<B> {
    /// Begins what the caller asked for, as far as there is room.
    fn take_requests(&mut self, cx: &mut Context<'_>) {
        while self.end.is_none() && self.under_way.len() < RENEWALS_MAX {
            let surface = &self.call.surface;
            // The first needs no permit: every call gets on, however many others there are.
            let Ok(permit) =
                (!self.under_way.is_empty()).then(|| surface.renewals.clone().try_acquire_owned()).transpose()
            else {
                return;
            };
            let Poll::Ready(received) = self.reader.poll_message(cx) else {
                return;
            };
            match received {
                Some(Ok(bytes)) => {
                    surface.metrics.method(Method::LeaseKeepAlive).messages_received.increment();
                    surface.metrics.counts.client_received_bytes.add(bytes.len() as u64);
                    let call = self.call.clone();
                    let urgency = std::mem::replace(&mut self.urgency, Urgency::Background);
                    self.under_way.push_back(Box::pin(async move {
                        let _permit = permit;
                        renew(&call, bytes, urgency).await
                    }));
                }
                Some(Err(status)) => {
                    surface.metrics.stream_failed(StreamFailure::LeaseReceive);
                    self.end = Some(Err(status));
                }
                None => self.end = Some(Ok(())),
            }
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Stream for Renewals<B> {
    type Item = Result<Chunk, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let renewals = self.get_mut();
        renewals.take_requests(cx);
        let mut answers: Vec<Bytes> = Vec::new();
        while let Poll::Ready(Some(answer)) = renewals.under_way.poll_next_unpin(cx) {
            match answer {
                Ok(answer) => answers.push(answer),
                Err(status) => {
                    renewals.under_way.clear();
                    renewals.end = Some(Err(status));
                }
            }
        }
        if !answers.is_empty() {
            let messages = answers.len() as u64;
            let bytes = if messages == 1 { answers.remove(0) } else { answers.concat().into() };
            return Poll::Ready(Some(Ok(Chunk { bytes, messages })));
        }
        match &mut renewals.end {
            Some(end) if renewals.under_way.is_empty() => {
                let end = std::mem::replace(end, Ok(()));
                Poll::Ready(end.err().map(Err))
            }
            _ => Poll::Pending,
        }
    }
}

async fn renew(call: &Call, bytes: Bytes, urgency: Urgency) -> Result<Bytes, Status> {
    let (surface, backend) = (&call.surface, &call.surface.backend);
    let LeaseKeepAliveRequest { id } = call.decode(bytes)?;
    let client = call.client().await?;

    // A lease that is gone is no failure of the stream: its TTL is 0.
    let ttl_s = if backend.reader().feature_level() >= FeatureLevel::V0_3 {
        client.authorize(Act::LeaseRenew(id))?;
        backend.renew_lease(id, urgency).await?.map(|ttl_ms| (ttl_ms / 1000).cast_signed())
    } else {
        renew_in_log(&client, id).await?
    };
    if ttl_s.is_some() {
        surface.metrics.counts.leases_renewed.increment();
    }

    let header = Some(surface.header(backend.reader().revision()));
    Ok(framed(&LeaseKeepAliveResponse { header, id, ttl: ttl_s.unwrap_or(0) }))
}

/// While a member runs 0.2.0 or older, only the log can carry a renewal to it.
async fn renew_in_log(client: &Client, id: i64) -> Result<Option<i64>, Status> {
    match client.propose(Operation::LeaseRenew(LeaseRenew { id })).await.map(|applied| applied.body) {
        Ok(ReplyBody::Lease { ttl_s, .. }) => Ok(Some(ttl_s)),
        Ok(body) => Err(unexpected(&body)),
        Err(CallError::Store(Error::LeaseNotFound)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn time_to_live(call: &Call, request: LeaseTimeToLiveRequest) -> Result<Bytes, Status> {
    let surface = &call.surface;
    surface.backend.read_barrier().await?;
    let client = call.client().await?;
    let act = Act::LeaseTimeToLive { id: request.id, keys: request.keys };
    client.authorize(act)?;
    let remaining_ms = surface.backend.lease_remaining(request.id).await?;
    let response = client.read(act, |reader| {
        let mut response = LeaseTimeToLiveResponse {
            header: Some(surface.header(reader.revision())),
            id: request.id,
            ttl: -1,
            granted_ttl: 0,
            keys: Vec::new(),
        };
        if let (Some(remaining_ms), Some(granted_ttl)) = (remaining_ms, reader.lease_ttl(request.id)) {
            response.ttl = (remaining_ms / 1000) as i64;
            response.granted_ttl = granted_ttl;
            if request.keys {
                response.keys = reader.lease_keys(request.id);
            }
        }
        Ok(response)
    })?;
    Ok(framed(&response))
}

pub(super) async fn leases(call: &Call, _: LeaseLeasesRequest) -> Result<Bytes, Status> {
    let surface = &call.surface;
    surface.backend.read_barrier().await?;
    let (revision, mut leases) = call.read(Act::LeaseLeases, |reader| Ok((reader.revision(), reader.leases()))).await?;
    // etcd lists what ends first at the top. The granted TTL stands for what remains, which the leader alone knows well.
    leases.sort_by_key(|&(id, ttl_s)| (ttl_s, id));
    let leases = leases.into_iter().map(|(id, _)| LeaseStatus { id }).collect();
    Ok(framed(&LeaseLeasesResponse { header: Some(surface.header(revision)), leases }))
}
