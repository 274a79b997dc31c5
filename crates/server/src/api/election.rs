//! The election service: the leader is the oldest key of a queue, its word that key's value.

use crate::api::client::Client;
use crate::api::ending::Ending;
use crate::api::queue::{CallPlace, commit, session, untyped};
use crate::api::{Call, Reply};
use bytes::Bytes;
use futures::StreamExt;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::failure::KEY_NOT_PROVIDED;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use quorate_store::auth::Act;
use quorate_store::queue::{Access, Observer, Place, Queue, made_at, put, revision};

fn failed(text: &'static str) -> Status {
    Status::new(Code::Unknown, text)
}

/// The leader that a request must name.
fn named(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    let leader = leader.ok_or_else(|| failed("\"leader\" field must be provided"))?;
    if leader.key.is_empty() { Err(KEY_NOT_PROVIDED) } else { Ok(leader) }
}

fn not_leader() -> Status {
    failed("election: not leader")
}

pub(super) async fn campaign(call: &Call, request: CampaignRequest) -> Result<Bytes, Status> {
    let client = &call.client().await?.for_long();
    let surface = &client.surface;
    let lease = session(client, request.lease).await?;
    let queue = Queue::new(&request.name);
    let key = queue.key(lease);
    let response = commit(client, Place::take(&key, request.value.clone(), lease)).await?;
    let (place, known) = Place::taken(key.clone(), &response);
    let own = place.revision;
    let place = CallPlace::new(client, place);
    if known.is_some_and(|known| known.value != request.value) {
        say(client, &key, own, lease, request.value).await?;
    }
    if place.wait(&queue).await?.is_none() {
        return Err(not_leader());
    }
    Ok(framed(&CampaignResponse {
        header: Some(surface.header(revision(response.header.as_ref()))),
        leader: Some(LeaderKey { name: request.name, key, rev: own, lease }),
    }))
}

/// Changes the word of a key that stands in the queue; answers the revision.
async fn say(client: &Client, key: &Bytes, own: i64, lease: i64, value: Bytes) -> Result<i64, Status> {
    let response = commit(
        client,
        TxnRequest { compare: vec![made_at(key, own)], success: vec![put(key, value, lease)], failure: Vec::new() },
    )
    .await?;
    if response.succeeded { Ok(revision(response.header.as_ref())) } else { Err(not_leader()) }
}

pub(super) async fn proclaim(call: &Call, request: ProclaimRequest) -> Result<Bytes, Status> {
    let leader = named(request.leader)?;
    let client = call.client().await?;
    let lease = session(&client, leader.lease).await?;
    let revision = say(&client, &leader.key, leader.rev, lease, request.value).await?;
    Ok(framed(&ProclaimResponse { header: Some(call.surface.header(revision)) }))
}

pub(super) async fn resign(call: &Call, request: ResignRequest) -> Result<Bytes, Status> {
    let leader = named(request.leader)?;
    let txn = Place { key: leader.key, revision: leader.rev }.leave();
    let response = commit(&call.client().await?, txn).await?;
    Ok(framed(&ResignResponse { header: response.header }))
}

pub(super) async fn leader(call: &Call, request: LeaderRequest) -> Result<Bytes, Status> {
    call.surface.backend.read_barrier().await?;
    let found = Access::read(&mut call.client().await?, Queue::new(&request.name).oldest()).await?;
    match found.kvs.into_iter().next() {
        Some(kv) => Ok(framed(&LeaderResponse { header: found.header, kv: Some(kv) })),
        None => Err(failed("election: no leader")),
    }
}

/// Tells who leads and every word of theirs, from here on.
pub(super) async fn observe(call: &Call, request: LeaderRequest) -> Result<Reply, Status> {
    let ending = Ending::new(call);
    let client = call.client().await?.for_long();
    let observer = Observer::new(client, Queue::new(&request.name));
    let stream = futures::stream::try_unfold(observer, |mut observer| async move {
        let (header, kv) = observer.next().await.map_err(untyped)?;
        // Who lost its right to read hears nothing more.
        observer.store().authorize(Act::Observe(observer.queue().prefix())).map_err(untyped)?;
        let response = LeaderResponse { header: Some(header), kv: Some(kv) };
        Ok(Some((Chunk { bytes: framed(&response), messages: 1 }, observer)))
    });
    Ok(ending.limit(stream.boxed()))
}
