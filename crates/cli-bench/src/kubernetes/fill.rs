//! Stores the objects of a cluster before the clock starts.
//!
//! The run learns all mod revisions from the replies to these puts, so the measured part needs no preparing reads.

use crate::arguments::Load;
use crate::connect::connect;
use crate::kubernetes_objects::{API_SERVERS, Kind, Object, Objects};
use crate::progress::Progress;
use crate::responses::with_timeout;
use crate::run::with_progress;
use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_net::grpc::status::Status;
use quorate_proto::etcdserverpb::PutRequest;
use std::cell::Cell;
use tokio::sync::Mutex;

const PUTS_IN_FLIGHT: usize = 128;

/// The objects as they are in the store.
#[derive(Debug)]
pub(crate) struct StoredObjects {
    pub(super) objects: Objects,
    /// The revision of the last put of the fill.
    pub(super) revision: i64,
    mod_revisions: [Vec<Mutex<i64>>; Kind::STORED.len()],
}

impl StoredObjects {
    /// The mod revision last seen of the object; an event has none. A write holds the lock until it has its reply, so
    /// two writes of one object never conflict.
    pub(super) fn mod_revision(&self, object: Object) -> Option<&Mutex<i64>> {
        self.mod_revisions.get(object.kind as usize).map(|of_kind| &of_kind[object.number as usize])
    }
}

/// Writes every object of `nodes` nodes once, whether it exists or not.
///
/// # Errors
/// No connection, a put that failed, or an interruption.
pub(crate) async fn fill(
    nodes: u64,
    load: &Load,
    endpoints: &[String],
    progress: &Progress,
) -> anyhow::Result<StoredObjects> {
    let connections = connect(endpoints, &load.access, API_SERVERS, load.timeout).await?;
    let objects = Objects::new(nodes, &load.payload_spec.key_prefix, load.payload_spec.seed);
    let mut mod_revisions =
        Kind::STORED.map(|kind| (0..objects.count(kind)).map(|_| Mutex::new(0)).collect::<Vec<_>>());
    let (mut revision, done) = (0, Cell::new(0));

    let puts = objects.stored().zip(connections.iter().cycle()).map(|(object, connection)| {
        let (key, value) = (objects.key(object).into(), objects.value(object, 0).into());
        async move {
            let reply =
                with_timeout(load.timeout, connection.call(PutRequest { key, value, ..Default::default() })).await?;
            Ok::<_, Status>((object, reply.header.map_or(0, |header| header.revision)))
        }
    });
    let all = async {
        let mut replies = stream::iter(puts).buffer_unordered(PUTS_IN_FLIGHT);
        while let Some((object, written)) = replies.try_next().await? {
            *mod_revisions[object.kind as usize][object.number as usize].get_mut() = written;
            revision = written.max(revision);
            done.set(done.get() + 1);
        }
        Ok::<_, Status>(())
    };
    with_progress(all, &progress.titled("fill"), || (done.get(), 0))
        .await
        .context("interrupted while the objects were written")?
        .context("writing the objects")?;

    Ok(StoredObjects { objects, revision, mod_revisions })
}
