//! How `lock`, `elect` and `register` reach the store: over whichever member answers.
//!
//! [`quorate_store::kv::lock_queue`] decides whose turn it is. Here a turn also needs a session that lives for certain.

use bytes::Bytes;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest};
use quorate_proto::mvccpb::Event;
use quorate_store::kv::lock_queue::{Access, Changes, Place, Queue};

use crate::ctl::client::{Client, Deadline, Session, Watch};
use crate::ctl::failure::{self, CallError, Failure};
use quorate_go_compat::word;
use tokio::time::timeout_at;

impl Access for Client {
    type Error = Failure;
    type Changes = Watch;

    async fn read(&mut self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        Ok(self.call(request, None).await?)
    }

    fn follow(&mut self, request: WatchCreateRequest) -> Watch {
        Watch::new(self.clone(), request)
    }
}

impl Changes for Watch {
    type Error = Failure;

    async fn next(&mut self) -> Result<Option<(ResponseHeader, Vec<Event>)>, Failure> {
        let reply = Self::next(self).await;
        match reply.ended {
            _ if reply.compact_revision > 0 => Ok(None),
            Some(reason) => Err(Failure::failed(reason)),
            None => Ok(Some((reply.header.unwrap_or_default(), reply.events))),
        }
    }
}

/// Takes a place at the end of the queue `name`, or the one that the session already has there, and waits for its turn; also
/// gives the place's key and value as they are then. None: the session is over, and another one may have the turn.
///
/// # Errors
/// The server's refusal, or no answer. Or another client still has the turn at the deadline. A turn that is free is
/// taken even after the deadline.
pub(crate) async fn await_turn(
    name: &str,
    session: &mut Session,
    value: &str,
    deadline: Deadline,
) -> Result<Option<(Place, RangeResponse)>, Failure> {
    let (queue, lease) = (Queue::new(&word::bytes(name)), session.lease);
    let wait_at = async |mut client: Client| {
        let place = take(&mut client, queue.key(lease), value, lease).await?;
        if let Some(deadline) = deadline
            && timeout_at(deadline, place.await_turn(&queue, &mut client)).await.is_err()
            && client.read(queue.oldest()).await?.kvs.first().is_some_and(|first| first.key != place.key)
        {
            return Err(Failure::new(failure::HELD, format!("another client holds {name}")));
        }

        let own = place.await_turn(&queue, &mut client).await?;
        Ok::<_, Failure>(own.map(|own| (place, own)))
    };

    // The wait follows the renewals to another member. A place that hung at the old one would keep all later clients waiting.
    let turn = loop {
        tokio::select! {
            () = session.moved() => {}
            turn = wait_at(session.client()) => break turn?,
            () = session.lost() => break None,
        }
    };

    // This process may have stood still since the server answered.
    Ok(turn.filter(|_| session.is_certain()))
}

/// Makes a key on a lease. If it is there already it stays as it is, whosesoever it is.
///
/// # Errors
/// The server's refusal, or no answer.
pub(crate) async fn take(client: &mut Client, key: Bytes, value: &str, lease: i64) -> Result<Place, CallError> {
    let reply = client.call(Place::take(&key, word::bytes(value).into(), lease), None).await?;
    Ok(Place::taken(key, &reply).0)
}

/// Leaves the queue.
///
/// # Errors
/// The server's refusal, or no answer.
pub(crate) async fn leave(client: &mut Client, place: &Place) -> Result<(), CallError> {
    client.ask(place.leave()).await.map(drop)
}
