//! The election service: the leader is the oldest key of a queue, its word that key's value.

use crate::api::client::Client;
use crate::api::ending::Ending;
use crate::api::queue::{CallPlace, commit, session, untyped};
use crate::api::{Call, Reply};
use bytes::Bytes;
use futures::StreamExt;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::method::Method;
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

fn missing_leader() -> Status {
    failed("\"leader\" field must be provided")
}

fn not_leader() -> Status {
    failed("election: not leader")
}

pub(super) async fn campaign(call: &Call, bytes: Bytes) -> Result<Bytes, Status> {
    let request: CampaignRequest = call.surface.decode(Method::Campaign, bytes)?;
    let won = async { run_campaign(&call.client().await?.for_long(), request).await };
    won.await.map_err(untyped)
}

async fn run_campaign(client: &Client, request: CampaignRequest) -> Result<Bytes, Status> {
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

pub(super) async fn proclaim(call: &Call, bytes: Bytes) -> Result<Bytes, Status> {
    let surface = &call.surface;
    let request: ProclaimRequest = surface.decode(Method::Proclaim, bytes)?;
    let leader = request.leader.ok_or_else(missing_leader)?;
    if leader.key.is_empty() {
        return Err(untyped(quorate_net::grpc::failure::KEY_NOT_PROVIDED));
    }
    let said = async {
        let client = call.client().await?;
        let lease = session(&client, leader.lease).await?;
        say(&client, &leader.key, leader.rev, lease, request.value).await
    };
    let revision = said.await.map_err(untyped)?;
    Ok(framed(&ProclaimResponse { header: Some(surface.header(revision)) }))
}

pub(super) async fn resign(call: &Call, bytes: Bytes) -> Result<Bytes, Status> {
    let request: ResignRequest = call.surface.decode(Method::Resign, bytes)?;
    let leader = request.leader.ok_or_else(missing_leader)?;
    if leader.key.is_empty() {
        return Err(untyped(quorate_net::grpc::failure::KEY_NOT_PROVIDED));
    }
    let txn = Place { key: leader.key, revision: leader.rev }.leave();
    let resigned = async { commit(&call.client().await?, txn).await };
    let response = resigned.await.map_err(untyped)?;
    Ok(framed(&ResignResponse { header: response.header }))
}

pub(super) async fn leader(call: &Call, bytes: Bytes) -> Result<Bytes, Status> {
    let surface = &call.surface;
    let request: LeaderRequest = surface.decode(Method::Leader, bytes)?;
    let asked = async {
        surface.backend.read_barrier().await?;
        Access::read(&mut call.client().await?, Queue::new(&request.name).oldest()).await
    };
    let found = asked.await.map_err(untyped)?;
    match found.kvs.into_iter().next() {
        Some(kv) => Ok(framed(&LeaderResponse { header: found.header, kv: Some(kv) })),
        None => Err(failed("election: no leader")),
    }
}

/// Tells who leads and every word of theirs, from here on.
pub(super) async fn observe(call: &Call, bytes: Bytes) -> Result<Reply, Status> {
    let request: LeaderRequest = call.surface.decode(Method::Observe, bytes)?;
    let ending = Ending::new(call);
    let client = call.client().await.map_err(untyped)?.for_long();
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
