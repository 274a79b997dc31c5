//! What `rollback` knows of Kubernetes: where objects lie, which objects own others, and which addresses Services have.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_go_compat::quote;
use quorate_proto::mvccpb::KeyValue;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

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

/// Returns the part of such a path that all objects of its resource share.
pub(super) fn resource_of(path: &[u8]) -> &[u8] {
    let own_segments = if namespace_of(path).is_some() && !path.starts_with(b"namespaces/") { 2 } else { 1 };
    path.rsplitn(own_segments + 1, |&byte| byte == b'/').last().unwrap_or_default()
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

pub(super) fn is_volume(key: &[u8]) -> bool {
    segment(key, 1) == b"persistentvolumes"
}

pub(super) fn is_claim(key: &[u8]) -> bool {
    segment(key, 2) == b"persistentvolumeclaims"
}

/// Returns whether Kubernetes itself creates an object again as soon as it is deleted, and makes it the owner of nothing.
pub(super) fn is_root_certificate(key: &[u8]) -> bool {
    segment(key, 2) == b"configmaps" && segment(key, 0) == b"kube-root-ca.crt"
}

/// Returns whether objects of this resource come and go all the time. Their dependents go with them, and are not handed on.
pub(super) fn is_transient(key: &[u8]) -> bool {
    segment(key, 2) == b"pods" || matches!(segment(key, 1), b"minions" | b"ipaddresses" | b"certificatesigningrequests")
}

/// Returns the start of an encrypted value, which names its provider and key, as in `k8s:enc:aescbc:v1:key1`.
pub(super) fn encryption_key_of(value: &[u8]) -> Option<&[u8]> {
    let mut colons = (0..value.len()).filter(|&position| value[position] == b':');
    is_encrypted(value).then(|| colons.nth(4)).flatten().map(|end| &value[..end])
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

/// Returns whether two values of a key are different objects, rather than versions of one. An encrypted object counts as
/// another one if its key was created again.
pub(super) fn is_replaced(then: &KeyValue, now: &KeyValue) -> bool {
    match Metadata::of(&then.value).zip(Metadata::of(&now.value)) {
        Some((then, now)) => then.uid != now.uid,
        None => then.create_revision != now.create_revision && is_object(&then.value) && is_object(&now.value),
    }
}

/// An object's UID, and the objects without which Kubernetes deletes it. All is unknown if it is encrypted.
#[derive(Default)]
pub(super) struct Identity {
    pub(super) uid: Option<String>,
    pub(super) owners: Vec<Owner>,
    pub(super) is_being_deleted: bool,
}

impl Identity {
    /// Returns `None` if the value is no object.
    pub(super) fn of(key: &[u8], value: &[u8]) -> Option<Self> {
        let Some(Metadata { uid, owner_references: mut owners, deletion_timestamp }) = Metadata::of(value) else {
            return is_encrypted(value).then(Self::default);
        };
        // A volume is erased when its claim is gone, so that counts as an owner.
        let volume = is_volume(key).then(|| spec_of::<VolumeSpec>(value)).flatten();
        let claim =
            volume.filter(|spec| spec.persistent_volume_reclaim_policy != "Retain").and_then(|spec| spec.claim_ref);
        owners.extend(claim.filter(|claim| !claim.uid.is_empty()));
        Some(Self { uid: Some(uid), owners, is_being_deleted: deletion_timestamp.is_some() })
    }
}

/// Describes the node ports and cluster IPs of a Service. Returns `None` if they cannot be read.
pub(super) fn addresses_of(value: &[u8]) -> Option<BTreeSet<String>> {
    let spec: ServiceSpec = spec_of(value)?;
    let ports = spec.ports.iter().map(|port| port.node_port).chain([spec.health_check_node_port]);
    let ips = spec.cluster_ips.iter().chain([&spec.cluster_ip]).filter(|ip| !matches!(ip.as_str(), "" | "None"));
    let ports = ports.filter(|&port| port != 0).map(|port| format!("node port {port}"));
    Some(ports.chain(ips.map(|ip| format!("cluster IP {}", quote(ip.as_bytes())))).collect())
}

#[derive(Deserialize, Message)]
#[serde(default, rename_all = "camelCase")]
struct ServiceSpec {
    #[prost(message, repeated, tag = "1")]
    ports: Vec<ServicePort>,
    #[prost(string, tag = "3")]
    #[serde(rename = "clusterIP")]
    cluster_ip: String,
    #[prost(int32, tag = "12")]
    health_check_node_port: i32,
    #[prost(string, repeated, tag = "18")]
    #[serde(rename = "clusterIPs")]
    cluster_ips: Vec<String>,
}

#[derive(Deserialize, Message)]
#[serde(default, rename_all = "camelCase")]
struct ServicePort {
    #[prost(int32, tag = "5")]
    node_port: i32,
}

#[derive(Deserialize, Message)]
#[serde(default, rename_all = "camelCase")]
struct VolumeSpec {
    /// This kind of reference has the same fields as one to an owner.
    #[prost(message, optional, tag = "4")]
    claim_ref: Option<Owner>,
    #[prost(string, tag = "5")]
    persistent_volume_reclaim_policy: String,
}

fn spec_of<Spec: Message + Default + DeserializeOwned>(value: &[u8]) -> Option<Spec> {
    #[derive(Deserialize)]
    struct Json<Spec> {
        spec: Option<Spec>,
    }
    let Some(encoded) = value.strip_prefix(b"k8s\0") else {
        return Some(serde_json::from_slice::<Json<Spec>>(value).ok()?.spec.unwrap_or_default());
    };
    // The envelope has the object in its second field, and the object has its spec there.
    Spec::decode(SecondField::decode(SecondField::decode(encoded).ok()?.bytes).ok()?.bytes).ok()
}

#[derive(Message)]
struct SecondField {
    #[prost(bytes = "bytes", tag = "2")]
    bytes: Bytes,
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
    /// Returns whether a key is of the owner's kind. A plural may change the last letter, as in `policies`.
    pub(super) fn has_kind_of(&self, key: &[u8]) -> bool {
        let mut stem = self.kind.to_ascii_lowercase();
        stem.pop();
        let is_resource = |back| segment(key, back).starts_with(stem.as_bytes());
        if is_service(key) { self.kind == "Service" } else { is_resource(2) || is_resource(1) }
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
