//! Ranks Kubernetes' writes to a full store or prefix. By size alone, those that free space or keep a control plane running look
//! like the status updates that fill any reserve.

use quorate_proto::quoratepb::Rank;

use crate::keys::{governs_deletions, is_of_control_plane, segment};
use crate::objects::{Metadata, is_being_evicted, is_encrypted};

/// A Lease or a controller's account without annotations is smaller than this, even with the longest names.
const PLAIN_BYTES_MAX: u64 = 2_048;
/// A renewal changes only a timestamp, and so adds at most one block of a cipher.
const RENEWAL_BYTES_MAX: u64 = 16;
/// The same for a new holder's name.
const HOLDER_BYTES_MAX: u64 = 256;
/// An encrypted object hides its deletion mark, which adds at most this many bytes.
const HIDDEN_MARK_BYTES_MAX: u64 = 128;
/// The same for a mark that comes with a condition, as for an eviction or a CustomResourceDefinition.
const HIDDEN_CONDITION_BYTES_MAX: u64 = 512;
/// Kubernetes writes a longer status before it deletes a pod or a namespace.
const STATUS_BYTES_MAX: u64 = 2_048;

/// Custom resources in CBOR begin with this tag.
const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// A `deletionTimestamp` in CBOR: a string of 17 bytes, and then the head of one of 20.
const CBOR_MARK: &[u8] = b"\x51deletionTimestamp\x54";

/// Returns the rank that a put has for Kubernetes' sake. `old_bytes` is the size of the key with its value, or `None` for a new key.
pub fn rank(key: &[u8], value: &[u8], old_bytes: Option<u64>) -> Rank {
    let metadata = match Metadata::read(value) {
        Some(metadata) => metadata,
        None if is_encrypted(value) || value.starts_with(CBOR) => Metadata::default(),
        None => return Rank::Growth,
    };
    let is_marked = metadata.deletion_timestamp.is_some()
        || value.starts_with(CBOR) && memchr::memmem::find(value, CBOR_MARK).is_some();

    // Only a Lease's holder must keep it current. Anybody can annotate it, which must not fill the room of deletions.
    let (bytes, is_lease) = ((key.len() + value.len()) as u64, segment(key, 2) == b"leases");
    let is_plain = metadata.annotations.or(metadata.labels).is_none();
    let kept_bytes_max = if is_plain && !is_encrypted(value) { HOLDER_BYTES_MAX } else { RENEWAL_BYTES_MAX };
    let is_kept_current = old_bytes.is_some_and(|old| bytes <= old + kept_bytes_max);
    let is_small = bytes <= PLAIN_BYTES_MAX;
    if (is_of_control_plane(key, is_plain && is_small) || is_lease && is_kept_current) && (!is_lease || is_small) {
        return Rank::Vital;
    }

    let Some(added) = old_bytes.map(|old| bytes.saturating_sub(old)) else { return Rank::Growth };
    // Leases have no finalizers, and so need no mark.
    let may_hide = |bytes_max| is_encrypted(value) && !is_lease && added <= bytes_max;
    if is_marked || may_hide(HIDDEN_MARK_BYTES_MAX) || segment(key, 2) == b"pods" && is_being_evicted(value) {
        Rank::Deletion
    } else if may_hide(HIDDEN_CONDITION_BYTES_MAX) || governs_deletions(key) {
        Rank::Bookkeeping
    } else if added <= STATUS_BYTES_MAX {
        Rank::Update
    } else {
        Rank::Growth
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECT: &[u8] = b"k8s\0\x0a\x00\x12\x07\x0a\x05\x0a\x01p\x38\x01";
    const MARKED: &[u8] = b"k8s\0\x0a\x00\x12\x09\x0a\x07\x0a\x01p\x38\x01\x4a\x00";

    fn json(metadata: &str, rest: &str) -> Vec<u8> {
        format!(r#"{{"action":1,"apiVersion":"v1","kind":"K","metadata":{{{metadata}}}{rest}}}"#).into()
    }

    /// Ranks an update that adds so many bytes to the key and value. They must have at least as many.
    fn of_update(key: &str, value: &[u8], added: usize) -> Rank {
        rank(key.as_bytes(), value, Some((key.len() + value.len() - added) as u64))
    }

    #[test]
    fn annotations_lift_no_lease_above_other_updates() {
        let annotated = |bytes| json(&format!(r#""annotations":{{"a":"{}"}}"#, "x".repeat(bytes)), "");
        let encrypted = |bytes| [b"k8s:enc:", &vec![0; bytes][..]].concat();
        let held = json("", &format!(r#","spec":{{"holderIdentity":"{}"}}"#, "x".repeat(100)));
        for (key, value, added, expected) in [
            ("/t/leases/app/leader", held, 100, Rank::Vital),
            ("/t/leases/app/leader", annotated(500), 4, Rank::Vital),
            ("/t/leases/app/leader", annotated(500), 20, Rank::Update),
            ("/t/leases/app/leader", b"k8s\0\x12\x08\x0a\x06\x62\x04\x0a\x02ab".to_vec(), 20, Rank::Update),
            ("/t/leases/app/leader", annotated(5_000), 4, Rank::Update),
            ("/t/leases/app/leader", annotated(5_000), 4_000, Rank::Growth),
            ("/t/leases/app/leader", encrypted(500), 16, Rank::Vital),
            ("/t/leases/app/leader", encrypted(500), 100, Rank::Update),
            ("/t/leases/app/leader", encrypted(5_000), 100, Rank::Update),
            ("/t/leases/kube-node-lease/n", annotated(500), 100, Rank::Vital),
            ("/t/leases/kube-node-lease/n", annotated(5_000), 4_000, Rank::Growth),
        ] {
            assert_eq!(of_update(key, &value, added), expected, "{key}: {} + {added}", value.len());
        }
    }

    #[test]
    fn a_deletion_is_recognized_in_every_encoding() {
        let stamp = r#""deletionTimestamp":"2027-01-01T00:00:00Z""#;
        let condition = |status| {
            let fields = format!(r#""type":"DisruptionTarget","observedGeneration":2,"status":"{status}""#);
            json("", &format!(r#","status":{{"conditions":[{{{fields}}}]}}"#))
        };
        for (value, expected) in [
            (MARKED.to_vec(), Rank::Deletion),
            (OBJECT.to_vec(), Rank::Update),
            (b"k8s\0\x12\x1c\x1a\x1a\x12\x18\x0a\x10DisruptionTarget\x12\x04True".to_vec(), Rank::Deletion),
            (json(stamp, ""), Rank::Deletion),
            (json("", &format!(r#","spec":{{{stamp}}}"#)), Rank::Update),
            (condition("True"), Rank::Deletion),
            (condition("False"), Rank::Update),
            ([CBOR, b"\xa1\x48metadata\xa1\x51deletionTimestamp\x542027-01-01T00:00:00Z"].concat(), Rank::Deletion),
            ([CBOR, b"\xa1\x48metadata\xa0"].concat(), Rank::Update),
            (b"k8s:enc:aescbc".to_vec(), Rank::Deletion),
            (format!("{{{stamp}}}").into(), Rank::Growth),
        ] {
            assert_eq!(of_update("/t/pods/app/p", &value, 10), expected, "{}", value.escape_ascii());
            assert_eq!(rank(b"/t/pods/app/p", &value, None), Rank::Growth);
        }
    }

    #[test]
    fn only_the_control_plane_may_create_keys() {
        for key in ["/t/masterleases/a", "/t/clusterroles/system:a", "/t/serviceaccounts/kube-system/a"] {
            assert_eq!([OBJECT, b"other"].map(|value| rank(key.as_bytes(), value, None)), [Rank::Vital, Rank::Growth]);
        }
        for key in [
            "/t/clusterroles/mine",
            "/t/pods/kube-system/a",
            "/t/roles/kube-system/a",
            "/t/leases/app/a",
            "/t/jobs/app/a",
        ] {
            assert_eq!(rank(key.as_bytes(), OBJECT, None), Rank::Growth, "{key}");
        }
        let labelled = json(r#""labels":{"a":"b"}"#, "");
        for value in [labelled, [b"k8s:enc:", &[0; 5_000][..]].concat()] {
            assert_eq!(rank(b"/t/serviceaccounts/kube-system/a", &value, None), Rank::Growth);
        }
        assert_eq!(of_update("/t/jobs/app/a", OBJECT, 10), Rank::Bookkeeping);
    }
}
