//! What `rollback` knows of Kubernetes: where the objects of a namespace lie, and which objects own others.

use prost::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;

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

/// Returns the segment of a key that lies `back` segments before its last one.
pub(super) fn segment(key: &[u8], back: usize) -> &[u8] {
    key.rsplit(|&byte| byte == b'/').nth(back).unwrap_or_default()
}

/// Returns whether a key may be that of a namespace itself. The value cannot tell, because it may be encrypted.
pub(super) fn is_namespace(key: &[u8]) -> bool {
    segment(key, 1) == b"namespaces"
}

pub(super) fn is_service(key: &[u8]) -> bool {
    segment(key, 3) == b"services" && segment(key, 2) == b"specs"
}

pub(super) fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(b"k8s:enc:")
}

pub(super) fn is_object(value: &[u8]) -> bool {
    is_encrypted(value) || Metadata::of(value).is_some()
}

/// Returns whether a value is an object that has an owner, or one that an API server has encrypted.
pub(super) fn may_have_owner(value: &[u8]) -> bool {
    is_encrypted(value) || Metadata::of(value).is_some_and(|metadata| !metadata.owner_references.is_empty())
}

/// Returns whether an object only waits for its containers or finalizers before it disappears.
pub(super) fn is_being_deleted(value: &[u8]) -> bool {
    Metadata::of(value).is_some_and(|metadata| metadata.deletion_timestamp.is_some())
}

/// Returns whether two values are different objects, rather than versions of one.
pub(super) fn are_different_objects(one: &[u8], other: &[u8]) -> bool {
    Metadata::of(one).zip(Metadata::of(other)).is_some_and(|(one, other)| one.uid != other.uid)
}

/// The identity of an object, and that of its owners.
#[derive(Deserialize, Message)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    #[prost(string, tag = "5")]
    pub(super) uid: String,
    #[prost(message, optional, tag = "9")]
    deletion_timestamp: Option<Present>,
    #[prost(message, repeated, tag = "13")]
    pub(super) owner_references: Vec<Owner>,
}

/// A field whose content does not matter.
#[derive(Deserialize, Message)]
#[serde(from = "IgnoredAny")]
struct Present {}

impl From<IgnoredAny> for Present {
    fn from(_: IgnoredAny) -> Self {
        Self {}
    }
}

#[derive(Deserialize, Message)]
#[serde(default)]
pub(super) struct Owner {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "3")]
    pub(super) name: String,
    #[prost(string, tag = "4")]
    pub(super) uid: String,
}

impl Owner {
    /// Returns whether a key in a namespace is of the owner's kind. A plural may change the last letter, as in `policies`.
    pub(super) fn has_kind_of(&self, key: &[u8]) -> bool {
        let mut stem = self.kind.to_ascii_lowercase();
        stem.pop();
        if is_service(key) { self.kind == "Service" } else { segment(key, 2).starts_with(stem.as_bytes()) }
    }
}

#[derive(Message)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

/// An object that is stored as JSON. Other programs' JSON may have a `metadata.uid`, too.
#[derive(Deserialize)]
struct JsonObject {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    metadata: Metadata,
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
        let metadata = match value.strip_prefix(b"k8s\0") {
            Some(encoded) => Envelope::decode(encoded).ok()?.object?.metadata?,
            None => serde_json::from_slice::<JsonObject>(value).ok()?.metadata,
        };
        (!metadata.uid.is_empty()).then_some(metadata)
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
