//! Recognizes Kubernetes' objects, and the keys that it attaches to leases.

use super::lock_queue::is_queue_key;
use quorate_proto::etcdserverpb::PutRequest;

/// Whether a put writes one of the keys that Kubernetes attaches to leases: an event, or the address of an API server. None of
/// them is a lock. Under another prefix than the default, the value must show Kubernetes' encoding.
pub(crate) fn is_of_kubernetes(put: &PutRequest) -> bool {
    let parent = put.key.rsplit(|&byte| byte == b'/').nth(1);
    (put.key.starts_with(b"/registry/") || put.value.starts_with(b"k8s"))
        && (is_kubernetes_event(&put.key) || matches!(parent, Some(b"masterleases" | b"peerserverleases")))
        && !is_queue_key(&put.key, put.lease)
}

/// Whether a value is an object of Kubernetes: in its protobuf encoding, encrypted, or a custom resource in JSON.
pub(crate) fn is_kubernetes_object(value: &[u8]) -> bool {
    value.starts_with(b"k8s") || value.starts_with(br#"{"apiVersion":"#)
}

/// Kubernetes keeps an event at `PREFIX/events/NAMESPACE/NAME`.
pub(crate) fn is_kubernetes_event(key: &[u8]) -> bool {
    key.rsplit(|&byte| byte == b'/').nth(2) == Some(b"events")
}
