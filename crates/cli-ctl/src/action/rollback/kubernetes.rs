//! What `rollback` knows of Kubernetes: where the objects of a namespace lie, and which objects own others.

use prost::Message;
use serde::Deserialize;

/// Returns the namespace that an object belongs to, or that it is. `path` follows the API server's prefix.
///
/// A resource takes one segment of the path, or two if the first is `services` or an API group. Only groups contain a dot.
pub(super) fn namespace_of(path: &[u8]) -> Option<&[u8]> {
    let has_group = |first: &[u8]| first == b"services" || first.contains(&b'.');
    match path.split(|&byte| byte == b'/').collect::<Vec<_>>()[..] {
        [b"namespaces", name] => Some(name),
        [first, namespace, _] if !has_group(first) => Some(namespace),
        [first, _, namespace, _] if has_group(first) => Some(namespace),
        _ => None,
    }
}

/// Returns whether a key may be that of a namespace itself. The value cannot tell, because it may be encrypted.
pub(super) fn is_namespace(key: &[u8]) -> bool {
    key.rsplit(|&byte| byte == b'/').nth(1) == Some(b"namespaces")
}

/// Returns whether a value is an object that has an owner, or one that an API server has encrypted.
pub(super) fn may_have_owner(value: &[u8]) -> bool {
    value.starts_with(b"k8s:enc:") || Metadata::of(value).is_some_and(|metadata| !metadata.owner_references.is_empty())
}

/// The identity of an object, and that of its owners.
#[derive(Deserialize, Message)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    #[prost(string, tag = "5")]
    pub(super) uid: String,
    #[prost(message, repeated, tag = "13")]
    pub(super) owner_references: Vec<Owner>,
}

#[derive(Deserialize, Message)]
pub(super) struct Owner {
    #[prost(string, tag = "4")]
    pub(super) uid: String,
}

#[derive(Deserialize, Message)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

/// The wrapper around each object that is stored as protobuf.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    object: Option<Object>,
}

impl Metadata {
    /// Reads a built-in object (protobuf) or a custom resource (JSON). Returns `None` for any other value, or an encrypted one.
    pub(super) fn of(value: &[u8]) -> Option<Self> {
        match value.strip_prefix(b"k8s\0") {
            Some(encoded) => Envelope::decode(encoded).ok()?.object?.metadata,
            None => serde_json::from_slice::<Object>(value).ok()?.metadata,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_position_of_a_name_makes_it_a_namespace() {
        for path in ["namespaces/shop", "pods/shop/a", "services/specs/shop/a", "x.io/widgets/shop/a"] {
            assert_eq!(namespace_of(path.as_bytes()), Some(&b"shop"[..]), "{path}");
        }
        for path in [
            "clusterroles/shop",
            "pods/a/shop",
            "x.io/shop/a",
            "x.io/shop/a/b",
            "x.io/widgets/shop",
            "services/specs/a/shop",
        ] {
            assert_ne!(namespace_of(path.as_bytes()), Some(&b"shop"[..]), "{path}");
        }
    }
}
