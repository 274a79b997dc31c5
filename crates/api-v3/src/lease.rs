//! The handlers of the lease service: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases.

use crate::errors::decode_streamed;
use crate::kv::{header_only_reply, unexpected_reply};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{Stream, StreamExt};
use http_body::Body;
use quorate_api_core::{AbortSignal, Authorized, Freshness, Reply, Request};
use quorate_member::CallError;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::{MessageReader, framed};
use quorate_net::grpc::status::Status;
use quorate_net::scheduler;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest,
};
use quorate_proto::method::Method;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::auth::AuthAction;
use quorate_store::error::Error;
use quorate_store::meta::timeline::{CLOCK_LEASE, PAUSE_LEASE, QUEUE_LEASE, is_pause_lease};
use quorate_telemetry::metrics::StreamFailure;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Maximum number of random ids that one grant tries. A few tries are enough, because the chance that a random id is
/// already in use is only (number of leases) / 2^63.
const ID_ATTEMPTS_MAX: usize = 4;

/// Maximum number of renewals that one stream has in flight.
const RENEWALS_MAX: usize = 256;

/// Maximum size of a response that lists a lease's keys, in bytes. The response is built whole in memory.
const KEYS_BYTES_MAX: usize = 128 << 20;

/// CPU cost of listing one key or lease, as reported to the thread's scheduler (`scheduler::record_work`). The unit is the time to
/// encode one byte of a reply.
const LISTING_WORK: usize = 256;

pub(super) async fn grant(call: &Authorized, request: LeaseGrantRequest) -> Result<Bytes, Status> {
    let response = run_grant(call, request).await?;
    Ok(framed(&response))
}

/// Grants a lease. If the requested id is 0, the member chooses a random id.
pub(super) async fn run_grant(call: &Authorized, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
    let ttl = request.ttl.max(call.member().limits().lease_ttl_s_min);
    let mut attempts = 0;
    loop {
        let is_random_id = request.id == 0;
        let id = if is_random_id { call.member().new_lease_id() } else { request.id };
        attempts += 1;

        match call.propose(Operation::LeaseGrant(LeaseGrantRequest { ttl, id })).await {
            Err(CallError::Store(Error::LeaseExists)) if is_random_id && attempts < ID_ATTEMPTS_MAX => {}
            Err(error) => return Err(error.into()),
            Ok(applied) => {
                let header = Some(call.header(applied.revision));
                return match applied.body {
                    ReplyBody::Lease { id, ttl_s } => {
                        call.request().note_grant(id);
                        Ok(LeaseGrantResponse { header, id, ttl: ttl_s, error: String::new() })
                    }
                    body => Err(unexpected_reply(&body)),
                };
            }
        }
    }
}

pub(super) async fn revoke(call: &Authorized, request: LeaseRevokeRequest) -> Result<Bytes, Status> {
    // Any user may revoke a lease without keys. But revoking these ends the pause of locks, so it needs the role root, as a
    // compaction does.
    let leases = call.reader().leases();
    let is_running = |id: &i64| leases.is_frozen(*id);
    if is_pause_lease(request.id) && [PAUSE_LEASE, QUEUE_LEASE, CLOCK_LEASE].iter().any(is_running) {
        call.check(AuthAction::Compact)?;
    }

    // One command ends the whole pause, even when only queues still wait.
    if request.id == PAUSE_LEASE {
        let mut revoked = None;
        for id in [QUEUE_LEASE, CLOCK_LEASE] {
            if is_running(&id) {
                revoked = Some(call.propose(Operation::LeaseRevoke(LeaseRevokeRequest { id })).await?);
            }
        }
        if let Some(applied) = revoked.filter(|_| !is_running(&PAUSE_LEASE)) {
            return Ok(header_only_reply(call, &applied));
        }
    }

    let keys = call.reader().leases().key_count(request.id);
    let applied = call.propose(Operation::LeaseRevoke(request)).await?;
    call.request().note_keys_touched(keys as u64);
    Ok(header_only_reply(call, &applied))
}

/// Renews the lease that each message names, until the client closes its stream. The responses have the order of the
/// requests.
pub(super) fn keep_alive<B>(request: Arc<Request>, reader: MessageReader<B>) -> Reply
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    let abort_signal = AbortSignal::new(&request);
    let renewals = Renewals { request, reader, in_flight: FuturesOrdered::new(), end: None };
    abort_signal.wrap(Box::pin(renewals))
}

/// The renewals of one LeaseKeepAlive call.
///
/// Each renewal waits for a quorum, and a client may keep tens of thousands of leases alive on one stream. So renewals
/// are pipelined, and responses that are ready together are sent in one chunk.
struct Renewals<B> {
    request: Arc<Request>,
    reader: MessageReader<B>,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<Bytes, Status>>>,
    /// Set when the client has closed its side of the stream (`Ok`) or the call has failed (`Err`).
    end: Option<Result<(), Status>>,
}

impl<B: Body<Data = Bytes> + Unpin> Renewals<B> {
    /// Reads the client's requests and starts their renewals, up to the limits of this stream and of the member.
    fn read_requests(&mut self, cx: &mut Context<'_>) {
        while self.end.is_none() && self.in_flight.len() < RENEWALS_MAX {
            let api = self.request.api();
            // The semaphore `api.renewals` limits the renewals in flight on all streams together. A stream with no
            // renewal in flight needs no permit, so it makes progress even if other streams hold all permits.
            let Ok(permit) = (!self.in_flight.is_empty()).then(|| api.renewals.clone().try_acquire_owned()).transpose()
            else {
                return;
            };

            let Poll::Ready(received) = self.reader.poll_message(cx) else {
                return;
            };
            match received {
                Some(Ok(bytes)) => {
                    self.request.count_received(Method::LeaseKeepAlive, &bytes);
                    let request = self.request.clone();
                    self.in_flight.push_back(Box::pin(async move {
                        let _permit = permit;
                        renew(&request, bytes).await
                    }));
                }
                Some(Err(status)) => {
                    api.metrics.stream_failed(StreamFailure::LeaseReceive);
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
        renewals.read_requests(cx);

        let mut responses: Vec<Bytes> = Vec::new();
        while let Poll::Ready(Some(response)) = renewals.in_flight.poll_next_unpin(cx) {
            match response {
                Ok(response) => responses.push(response),
                Err(status) => {
                    renewals.in_flight.clear();
                    renewals.end = Some(Err(status));
                }
            }
        }
        if !responses.is_empty() {
            let messages = responses.len() as u64;
            let bytes = if messages == 1 { responses.remove(0) } else { responses.concat().into() };
            return Poll::Ready(Some(Ok(Chunk { bytes, messages })));
        }

        // Even after the client has closed its side, end the stream only when all renewals in flight are answered.
        match &mut renewals.end {
            Some(end) if renewals.in_flight.is_empty() => {
                let end = std::mem::replace(end, Ok(()));
                Poll::Ready(end.err().map(Err))
            }
            _ => Poll::Pending,
        }
    }
}

/// Decodes and authorizes one keep-alive request, renews its lease, and returns the framed response.
async fn renew(request: &Arc<Request>, bytes: Bytes) -> Result<Bytes, Status> {
    let LeaseKeepAliveRequest { id } = decode_streamed(Method::LeaseKeepAlive, bytes)?;
    let call = request.authorize(AuthAction::LeaseRenew(id), Freshness::Provisional).await?;
    if let Some(admission) = call.admit(AuthAction::LeaseRenew(id)) {
        admission.await?;
    }
    let handle = call.member();

    // A missing lease does not fail the stream. Its response has a TTL of 0.
    let ttl_s = if handle.reader().leases().is_frozen(id) {
        None
    } else {
        handle.renew_lease(id).await?.map(|ttl_ms| (ttl_ms / 1000).cast_signed())
    };
    if ttl_s.is_some() {
        call.api().metrics.counts.leases_renewed.increment();
        request.note_renewal(id);
    }

    let header = Some(call.header(handle.reader().revision()));
    Ok(framed(&LeaseKeepAliveResponse { header, id, ttl: ttl_s.unwrap_or(0) }))
}

pub(super) async fn time_to_live(call: &Authorized, request: LeaseTimeToLiveRequest) -> Result<Bytes, Status> {
    let reader = call.reader();
    let id = request.id;
    let remaining_ms =
        call.member().lease_remaining(id).await?.filter(|_| is_pause_lease(id) || !reader.leases().is_frozen(id));
    if request.keys {
        scheduler::acquire_slot(call.connection()).await;
    }

    let header = Some(call.header(reader.revision()));
    let mut response = LeaseTimeToLiveResponse { header, id, ttl: -1, granted_ttl: 0, keys: Vec::new() };
    if let (Some(remaining_ms), Some(granted_ttl)) = (remaining_ms, reader.leases().ttl(id)) {
        response.ttl = (remaining_ms / 1000) as i64;
        response.granted_ttl = granted_ttl;
    }
    if !request.keys || response.ttl < 0 {
        return Ok(framed(&response));
    }

    // Check the read permission for each key again, because other users may have attached keys to the lease since the
    // request was authorized.
    response.keys = reader.leases().keys(id);
    for key in &response.keys {
        call.check(AuthAction::Range(&RangeRequest { key: key.clone(), ..RangeRequest::default() }))?;
    }

    let bytes = response.encoded_len();
    scheduler::record_work((bytes + LISTING_WORK * response.keys.len()) as u64);
    if bytes > KEYS_BYTES_MAX { Err(Error::AnswerTooLarge.into()) } else { Ok(framed(&response)) }
}

pub(super) async fn leases(call: &Authorized, _: LeaseLeasesRequest) -> Result<Bytes, Status> {
    scheduler::acquire_slot(call.connection()).await;
    let (revision, mut leases) =
        call.reauthorize_read(AuthAction::LeaseLeases, Ok((call.reader().revision(), call.reader().leases().list())))?;
    scheduler::record_work((LISTING_WORK * leases.len()) as u64);

    // A restored cluster lists the leases of its snapshot, and not the timers of the pause of locks.
    leases.retain(|&(id, _)| !([QUEUE_LEASE, CLOCK_LEASE].contains(&id) && call.reader().leases().is_frozen(id)));

    // etcd sorts leases by their expiry time. Here only the leader knows the exact expiry times, and any member may
    // serve this call. So sort by the granted TTL instead.
    leases.sort_by_key(|&(id, ttl_s)| (ttl_s, id));
    let leases = leases.into_iter().map(|(id, _)| LeaseStatus { id }).collect();
    Ok(framed(&LeaseLeasesResponse { header: Some(call.header(revision)), leases }))
}
