//! The rule by which release 0.8.0 judged a write in the apply loop. **It is a stored format: change nothing here.**
//!
//! Only commands without a verdict reach it. They come from the logs and backups of 0.8.0, and from clusters below feature level 7.
//! With another result, a replay would lose an acknowledged write, or make a refused one. So this file shares no code with today's
//! rule in `api-core/verdict.rs`.

use prost::encoding::{WireType, decode_key, decode_varint};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::quoratepb::Rank;

/// `old_bytes` is the size of the key with its value, or `None` for a new key.
pub(super) fn rank(put: &PutRequest, old_bytes: Option<u64>) -> Rank {
    let (bytes, is_object) = ((put.key.len() + put.value.len()) as u64, is_object(&put.value));
    if is_object && is_control_plane_key(&put.key) {
        return Rank::Vital;
    }
    let Some(added) = old_bytes.map(|old| bytes.saturating_sub(old)) else {
        return if bytes <= if put.lease == 0 { 64 } else { 768 } { Rank::SmallKey } else { Rank::Growth };
    };

    if is_object {
        match is_being_deleted(&put.value) {
            _ if segment(&put.key, 2) == b"leases" => return Rank::Vital,
            Some(is_marked) if is_marked || is_being_evicted(put) => return Rank::Deletion,
            None if added <= 128 => return Rank::Deletion,
            None if added <= 512 => return Rank::Bookkeeping,
            _ if governs_deletions(&put.key) => return Rank::Bookkeeping,
            _ => {}
        }
    }
    match added {
        0..=64 => Rank::Renewal,
        65..=256 => Rank::Update,
        257..=2_048 if is_object => Rank::Update,
        _ => Rank::Growth,
    }
}

/// Whether a put with a lease writes an event of Kubernetes or the address of an API server, under a name that no lock has.
pub(super) fn takes_no_lock(put: &PutRequest) -> bool {
    (put.key.starts_with(b"/registry/") || put.value.starts_with(b"k8s"))
        && (segment(&put.key, 2) == b"events" || matches!(segment(&put.key, 1), b"masterleases" | b"peerserverleases"))
        && !put
            .key
            .ends_with(format!("/{}{:x}", if put.lease < 0 { "-" } else { "" }, put.lease.unsigned_abs()).as_bytes())
}

fn segment(key: &[u8], back: usize) -> &[u8] {
    key.rsplit(|&byte| byte == b'/').nth(back).unwrap_or_default()
}

fn is_object(value: &[u8]) -> bool {
    value.starts_with(b"k8s") || value.starts_with(br#"{"apiVersion":"#) || value.starts_with(br#"{"kind":"#)
}

fn is_control_plane_key(key: &[u8]) -> bool {
    let mut parts = key.rsplit(|&byte| byte == b'/');
    let [name, parent, grandparent] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    match (grandparent, parent) {
        (b"roles" | b"rolebindings" | b"leases", b"kube-system" | b"kube-public" | b"kube-node-lease") => true,
        (b"serviceaccounts", b"kube-system") => true,
        (b"specs" | b"endpoints" | b"endpointslices", b"default") => name == b"kubernetes",
        (b"configmaps", b"kube-system") => name == b"extension-apiserver-authentication",
        (_, b"namespaces") => matches!(name, b"default" | b"kube-system" | b"kube-public" | b"kube-node-lease"),
        (_, b"clusterroles" | b"clusterrolebindings" | b"priorityclasses") => {
            name.starts_with(b"system") || matches!(name, b"cluster-admin" | b"admin" | b"edit" | b"view")
        }
        (_, b"masterleases" | b"peerserverleases" | b"ranges" | b"servicecidrs" | b"ipaddresses") => true,
        (_, b"apiservices" | b"flowschemas" | b"prioritylevelconfigurations") => true,
        _ => false,
    }
}

fn governs_deletions(key: &[u8]) -> bool {
    let mut directories = key.rsplit(|&byte| byte == b'/').skip(1);
    directories.next() == Some(b"persistentvolumes")
        || matches!(
            directories.next(),
            Some(b"poddisruptionbudgets" | b"jobs" | b"deployments" | b"replicasets" | b"statefulsets")
        )
}

fn is_being_deleted(object: &[u8]) -> Option<bool> {
    match object.strip_prefix(b"k8s\0") {
        // These are the numbers of `raw` in the envelope, of `metadata` in the object, and of the timestamp in that.
        Some(envelope) => Some([2, 1, 9].into_iter().try_fold(envelope, field).is_some()),
        None if object.starts_with(b"k8s:enc:") => None,
        None => Some(memchr::memmem::find(object, br#""deletionTimestamp":""#).is_some()),
    }
}

fn is_being_evicted(put: &PutRequest) -> bool {
    let conditions: [&[u8]; 2] =
        [b"\x0a\x10DisruptionTarget\x12\x04True", br#""type":"DisruptionTarget","status":"True""#];
    put.key.rsplit(|&byte| byte == b'/').nth(2) == Some(b"pods")
        && conditions.iter().any(|condition| memchr::memmem::find(&put.value, condition).is_some())
}

fn field(mut message: &[u8], number: u32) -> Option<&[u8]> {
    loop {
        let (found, wire_type) = decode_key(&mut message).ok()?;
        let length = decode_varint(&mut message).ok()?;
        match wire_type {
            WireType::Varint => {}
            WireType::LengthDelimited => {
                let content = message.split_off(..usize::try_from(length).ok()?)?;
                if found == number {
                    return Some(content);
                }
            }
            _ => return None,
        }
    }
}

/// `tests/public/prefix_quota.rs` and the recordings of 0.8.0 hold the ranks.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_events_and_the_addresses_of_api_servers_take_no_lock() {
        for (key, value, expected) in [
            ("/registry/events/app/e", "{}", true),
            ("/t/masterleases/10.0.0.1", "k8s", true),
            ("/t/peerserverleases/a", "k8s", true),
            ("/t/events/app/e", "{}", false),
            ("/registry/pods/app/p", "k8s", false),
            ("/registry/events/app/2a", "", false),
        ] {
            let put = PutRequest { key: key.into(), value: value.into(), lease: 0x2a, ..PutRequest::default() };
            assert_eq!(takes_no_lock(&put), expected, "{key}");
        }
    }
}
