//! `check`: tests whether a cluster can sustain a load, how much memory its keys need, and whether it can migrate.
//!
//! A check that writes deletes its keys when it ends, also if it is interrupted. `bench` measures custom workloads.

mod bar;
mod datascale;
mod load;
mod memory;
mod migration;
mod perf;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use tokio::time::Instant;

pub(crate) use datascale::datascale;
pub(crate) use migration::migration;
pub(crate) use perf::perf;

use crate::client::Client;
use crate::settings::Settings;
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::print::write_out;
use quorate_go_compat::flags::Values;
use quorate_go_compat::quote;
use quorate_go_compat::word;
use quorate_store::kv::range::prefix_end;

/// The timeout of each cleanup call after a check.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The workloads, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Workload {
    Small,
    Medium,
    Large,
    ExtraLarge,
}

impl Workload {
    fn read(values: &Values) -> Result<Self, Failure> {
        match values.text("load") {
            "s" | "small" => Ok(Self::Small),
            "m" | "medium" => Ok(Self::Medium),
            "l" | "large" => Ok(Self::Large),
            "xl" | "xLarge" => Ok(Self::ExtraLarge),
            other => Err(Failure::new(failure::FEATURE, format!("unknown load option {other}"))),
        }
    }
}

/// A connection for each client of a workload.
async fn clients(settings: &Arc<Settings>, number: usize) -> Result<Vec<Client>, Failure> {
    let mut clients = Vec::with_capacity(number);
    for _ in 0..number {
        clients.push(Client::new(settings).await?);
    }
    Ok(clients)
}

/// Refuses a prefix that has keys, because the cleanup would delete them. `command` is the delete command that the
/// error suggests.
async fn check_empty(client: &mut Client, prefix: &str, command: &str) -> Result<(), Failure> {
    let request = pb::RangeRequest { limit: 1, ..range(prefix) };
    if client.call_without_deadline(request).await?.kvs.is_empty() {
        return Ok(());
    }
    let quoted = quote(&word::bytes(prefix));
    Err(Failure::input(format!("prefix {quoted} has keys. Delete with {} first", command.replace("PREFIX", prefix))))
}

fn range(prefix: &str) -> pb::RangeRequest {
    let key = word::bytes(prefix);
    let (key, range_end) = if key.is_empty() { (vec![0], vec![0]) } else { (key.clone(), prefix_end(&key)) };
    pb::RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

/// Deletes everything under the prefix; returns the revision at which that was done.
async fn delete(client: &mut Client, prefix: &str, within: Option<Duration>) -> Result<i64, CallError> {
    let pb::RangeRequest { key, range_end, .. } = range(prefix);
    let deadline = within.map(|within| Instant::now() + within);
    let reply = client.call(pb::DeleteRangeRequest { key, range_end, prev_kv: false }, deadline).await?;
    Ok(reply.header.unwrap_or_default().revision)
}

async fn compact(client: &mut Client, revision: i64) -> Result<(), Failure> {
    write_out(format!("Compacting with revision {revision}\n").as_bytes())?;
    let deadline = Some(Instant::now() + CLEANUP_TIMEOUT);
    client.call(pb::CompactionRequest { revision, physical: true }, deadline).await?;
    write_out(format!("Compacted with revision {revision}\n").as_bytes())
}

async fn defragment(settings: &Arc<Settings>) -> Result<(), Failure> {
    for endpoint in &settings.endpoints {
        let quoted = quote(endpoint.as_bytes());
        write_out(format!("Defragmenting {quoted}\n").as_bytes())?;
        let mut client = Client::of_endpoints(settings, vec![endpoint.clone()]).await?;
        client.call(pb::DefragmentRequest {}, Some(Instant::now() + CLEANUP_TIMEOUT)).await?;
        write_out(format!("Defragmented {quoted}\n").as_bytes())?;
    }
    Ok(())
}

/// Returns the prefix followed by `length` bytes, of which the first are random.
fn random_key(prefix: &[u8], length: usize) -> Bytes {
    let mut key = prefix.to_vec();
    // As in etcdctl, the key is a random varint that is padded with zeros.
    prost::encoding::encode_varint(rand::random::<u64>() & !1, &mut key);
    key.resize(prefix.len() + length, 0);
    key.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_their_length() {
        for _ in 0..100 {
            let key = random_key(b"p/", 256);
            assert_eq!((key.len(), &key[..2]), (258, &b"p/"[..]));
        }
    }

    #[test]
    fn an_empty_prefix_is_everything() {
        assert_eq!((range("").key.as_ref(), range("").range_end.as_ref()), (&b"\0"[..], &b"\0"[..]));
        assert_eq!(range("a/").range_end.as_ref(), b"a0");
    }
}
