//! Recognizes Kubernetes' objects, their deletion marks, and the keys that it attaches to leases or needs to run.

use super::lock_queue::is_queue_key;
use prost::encoding::{WireType, decode_key, decode_varint};
use quorate_proto::etcdserverpb::PutRequest;

/// Whether a put writes one of the keys that Kubernetes attaches to leases: an event, or the address of an API server. None of
/// them is a lock. Under another prefix than the default, the value must show Kubernetes' encoding.
pub(crate) fn is_of_kubernetes(put: &PutRequest) -> bool {
    let parent = put.key.rsplit(|&byte| byte == b'/').nth(1);
    (put.key.starts_with(b"/registry/") || put.value.starts_with(b"k8s"))
        && (is_kubernetes_event(&put.key) || matches!(parent, Some(b"masterleases" | b"peerserverleases")))
        && !is_queue_key(&put.key, put.lease)
}

/// Whether a value is an object of Kubernetes: in its protobuf encoding, encrypted, or in JSON, as custom resources are.
pub(crate) fn is_kubernetes_object(value: &[u8]) -> bool {
    value.starts_with(b"k8s") || value.starts_with(br#"{"apiVersion":"#) || value.starts_with(br#"{"kind":"#)
}

/// Kubernetes keeps an event at `PREFIX/events/NAMESPACE/NAME`.
pub(crate) fn is_kubernetes_event(key: &[u8]) -> bool {
    key.rsplit(|&byte| byte == b'/').nth(2) == Some(b"events")
}

/// Whether a key is one that an API server or a controller manager writes at its start, or a Lease of theirs or of a node.
pub(crate) fn is_control_plane_key(key: &[u8]) -> bool {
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

/// Kubernetes keeps a Lease object at `PREFIX/leases/NAMESPACE/NAME`.
pub(crate) fn is_lease_object(key: &[u8]) -> bool {
    key.rsplit(|&byte| byte == b'/').nth(2) == Some(b"leases")
}

/// Whether a key is that of an object which Kubernetes updates before it lets others go: a budget counts an eviction, a Job
/// counts its finished pods, a workload is scaled down, and a volume is released.
pub(crate) fn governs_deletions(key: &[u8]) -> bool {
    let mut directories = key.rsplit(|&byte| byte == b'/').skip(1);
    directories.next() == Some(b"persistentvolumes")
        || matches!(
            directories.next(),
            Some(b"poddisruptionbudgets" | b"jobs" | b"deployments" | b"replicasets" | b"statefulsets")
        )
}

/// Whether an object has a `deletionTimestamp`. Returns `None` if the object is encrypted.
pub(crate) fn is_being_deleted(object: &[u8]) -> Option<bool> {
    match object.strip_prefix(b"k8s\0") {
        // These are the numbers of `raw` in the envelope, of `metadata` in the object, and of the timestamp in that.
        Some(envelope) => Some([2, 1, 9].into_iter().try_fold(envelope, field).is_some()),
        None if object.starts_with(b"k8s:enc:") => None,
        None => Some(memchr::memmem::find(object, br#""deletionTimestamp":""#).is_some()),
    }
}

/// Whether a put writes a pod with the condition `DisruptionTarget`. An eviction, a preemption and the cleanup after a lost node
/// all set that before they delete the pod.
pub(crate) fn is_being_evicted(put: &PutRequest) -> bool {
    let conditions: [&[u8]; 2] =
        [b"\x0a\x10DisruptionTarget\x12\x04True", br#""type":"DisruptionTarget","status":"True""#];
    put.key.rsplit(|&byte| byte == b'/').nth(2) == Some(b"pods")
        && conditions.iter().any(|condition| memchr::memmem::find(&put.value, condition).is_some())
}

/// Returns a nested message. A derived decoder would recurse without a limit into the groups of a client's value.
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
