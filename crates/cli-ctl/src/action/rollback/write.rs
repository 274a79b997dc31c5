//! Writes the changes of a rollback in their order, and in one transaction if the server accepts that.

use std::collections::HashSet;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::action::change::{Change, transaction};
use crate::action::nested::{OPERATIONS_MAX, conditions, group, nest};
use crate::action::server_error;
use crate::client::Client;
use quorate_cli_common::failure::CallError;

/// The result of one attempt to write some changes.
pub(super) enum Outcome {
    /// All were written, at this revision.
    Written(i64),
    Conflict,
    TooLarge,
}

#[derive(Default)]
pub(super) struct WriteProgress {
    /// The keys that were put or deleted.
    pub(super) keys: HashSet<Bytes>,
    pub(super) revisions: Vec<i64>,
    /// Keys that another client has changed since they were compared.
    pub(super) conflicts: Vec<Bytes>,
    /// Keys that are too large even for a put.
    pub(super) refused: Vec<Bytes>,
    /// Kubernetes objects that were written, and then deleted by another client.
    pub(super) vanished: Vec<Bytes>,
}

impl WriteProgress {
    /// A transaction that is too large, or has a conflict, is halved until it succeeds or has only one key. The client sends no
    /// request above `bytes_max`.
    pub(super) async fn write(
        &mut self,
        changes: &[Change],
        bytes_max: usize,
        mut commit: impl AsyncFnMut(&[Change]) -> Result<Outcome, CallError>,
    ) -> Result<(), CallError> {
        let mut pending = Vec::from_iter((!changes.is_empty()).then_some(changes));
        while let Some(batch) = pending.pop() {
            let may_fit = batch.iter().map(Change::bytes).sum::<usize>() <= bytes_max;
            match (if may_fit { commit(batch).await? } else { Outcome::TooLarge }, batch) {
                (Outcome::Written(revision), _) => {
                    self.keys.extend(batch.iter().map(|change| change.key.clone()));
                    self.revisions.push(revision);
                }
                (Outcome::Conflict, [change]) => self.conflicts.push(change.key.clone()),
                (Outcome::TooLarge, [change]) => self.refused.push(change.key.clone()),
                _ => {
                    let (first, rest) = batch.split_at(batch.len() / 2);
                    pending.extend([rest, first]);
                }
            }
        }
        Ok(())
    }
}

/// Makes all changes in one revision, or none.
pub(super) async fn commit(client: &mut Client, changes: &[Change]) -> Result<Outcome, CallError> {
    let (mut request, is_nested) = (transaction(changes), changes.len() > OPERATIONS_MAX);
    if is_nested {
        let conditions = conditions(&request.compare, &changes[0].key);
        let success = vec![group(nest(conditions)), group(nest(request.success))];
        request = pb::TxnRequest { success, ..Default::default() };
    }

    match (client.call(request, None).await, changes) {
        (Ok(reply), _) if reply.succeeded => Ok(Outcome::Written(reply.header.unwrap_or_default().revision)),
        (Ok(_), _) => Ok(Outcome::Conflict),
        (Err(error), _) if is_nested && server_error::is_future_revision(&error) => Ok(Outcome::Conflict),
        // A member with little memory refuses a request with many operations in this way.
        (Err(error), _) if is_nested && server_error::is_overloaded(&error) => Ok(Outcome::TooLarge),
        (Err(error), _) if !server_error::is_request_too_large(&error) => Err(error),
        (Err(_), [change]) => commit_large(client, change).await,
        (Err(_), _) => Ok(Outcome::TooLarge),
    }
}

/// Writes a value of the largest size, beside which no comparison fits. The key is compared just before.
async fn commit_large(client: &mut Client, change: &Change) -> Result<Outcome, CallError> {
    let key = change.key.clone();
    let read = pb::RangeRequest { key: key.clone(), keys_only: true, ..Default::default() };
    if client.call_with_timeout(read).await?.kvs.first().map_or(0, |kv| kv.mod_revision) != change.revision {
        return Ok(Outcome::Conflict);
    }

    let header = match change.wanted.clone() {
        Some(value) => {
            client.call(pb::PutRequest { key, value, ..Default::default() }, None).await.map(|reply| reply.header)
        }
        None => client.call(pb::DeleteRangeRequest { key, ..Default::default() }, None).await.map(|reply| reply.header),
    };
    match header {
        Ok(header) => Ok(Outcome::Written(header.unwrap_or_default().revision)),
        Err(error) if server_error::is_request_too_large(&error) => Ok(Outcome::TooLarge),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn conflicting_keys_are_skipped_and_the_rest_is_written_in_order() {
        let changes: Vec<Change> =
            (0..20_u8).map(|key| Change::new(vec![key].into(), Some(Bytes::new()), None)).collect();
        let (mut revision, mut written) = (100, Vec::new());
        // A server that takes four operations at once, and on which others have changed two of the keys.
        let commit = async |batch: &[Change]| {
            assert!(batch.len() <= 10, "the client's own limit");
            if batch.len() > 4 {
                return Ok(Outcome::TooLarge);
            }
            if batch.iter().any(|change| [5, 17].contains(&change.key[0])) {
                return Ok(Outcome::Conflict);
            }
            revision += 1;
            written.extend(batch.iter().map(|change| change.key[0]));
            Ok(Outcome::Written(revision))
        };

        let mut progress = WriteProgress::default();
        assert_eq!((progress.write(&changes, 10, commit).await, progress.keys.len()), (Ok(()), 18));
        assert_eq!(progress.conflicts, [vec![5], vec![17]]);
        assert_eq!(progress.revisions.len(), revision as usize - 100);
        assert_eq!(written, (0..20).filter(|key| ![5, 17].contains(key)).collect::<Vec<u8>>());
    }
}
