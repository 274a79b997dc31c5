//! Reads stored objects: built-in ones in protobuf or JSON, and custom resources in JSON. An encrypted object shows only its key.

use std::collections::BTreeSet;

use quorate_go_compat::quote;
use quorate_proto::mvccpb::KeyValue;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::keys::{is_service, is_volume, segment};
use crate::protobuf::Message;

/// Returns the start of an encrypted value, which names its provider and key, as in `k8s:enc:aescbc:v1:key1`.
pub fn encryption_key_of(value: &[u8]) -> Option<&[u8]> {
    let mut colons = (0..value.len()).filter(|&position| value[position] == b':');
    is_encrypted(value).then(|| colons.nth(4)).flatten().map(|end| &value[..end])
}

pub fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(b"k8s:enc:")
}

pub fn is_object(value: &[u8]) -> bool {
    is_encrypted(value) || Metadata::of(value).is_some()
}

/// Returns whether a value is an object that has an owner, or one that an API server has encrypted.
pub fn may_have_owner(value: &[u8]) -> bool {
    is_encrypted(value) || Metadata::of(value).is_some_and(|metadata| !metadata.owner_references.is_empty())
}

/// Returns whether an object only waits for its containers or finalizers before it disappears.
pub fn is_being_deleted(value: &[u8]) -> bool {
    Metadata::of(value).is_some_and(|metadata| metadata.deletion_timestamp.is_some())
}

/// Returns whether two values of a key are different objects, rather than versions of one. An encrypted object counts as
/// another one if its key was created again.
pub fn is_replaced(then: &KeyValue, now: &KeyValue) -> bool {
    match Metadata::of(&then.value).zip(Metadata::of(&now.value)) {
        Some((then, now)) => then.uid != now.uid,
        None => then.create_revision != now.create_revision && is_object(&then.value) && is_object(&now.value),
    }
}

/// An object's UID, and the objects without which Kubernetes deletes it. All is unknown if it is encrypted.
#[derive(Default)]
pub struct Identity {
    pub uid: Option<String>,
    pub owners: Vec<Owner>,
    pub is_being_deleted: bool,
}

impl Identity {
    /// Returns `None` if the value is no object.
    pub fn of(key: &[u8], value: &[u8]) -> Option<Self> {
        let Some(Metadata { uid, owner_references: mut owners, deletion_timestamp, .. }) = Metadata::of(value) else {
            return is_encrypted(value).then(Self::default);
        };
        // A volume is erased when its claim is gone, so that counts as an owner.
        let volume = is_volume(key).then(|| VolumeSpec::of(value)).flatten();
        let claim =
            volume.filter(|spec| spec.persistent_volume_reclaim_policy != "Retain").and_then(|spec| spec.claim_ref);
        owners.extend(claim.filter(|claim| !claim.uid.is_empty()));
        Some(Self { uid: Some(uid), owners, is_being_deleted: deletion_timestamp.is_some() })
    }
}

/// Describes the node ports and cluster IPs of a Service. Returns `None` if they cannot be read.
pub fn addresses_of(value: &[u8]) -> Option<BTreeSet<String>> {
    let spec = ServiceSpec::of(value)?;
    let ports = spec.ports.iter().map(|port| port.node_port).chain([spec.health_check_node_port]);
    let ips = spec.cluster_ips.iter().chain([&spec.cluster_ip]).filter(|ip| !matches!(ip.as_str(), "" | "None"));
    let ports = ports.filter(|&port| port != 0).map(|port| format!("node port {port}"));
    Some(ports.chain(ips.map(|ip| format!("cluster IP {}", quote(ip.as_bytes())))).collect())
}

/// Returns whether a pod has the condition `DisruptionTarget`. An eviction, a preemption and the cleanup after a lost node all set
/// that before they delete the pod.
pub(crate) fn is_being_evicted(pod: &[u8]) -> bool {
    let conditions = PodStatus::of(pod).unwrap_or_default().conditions;
    conditions.iter().any(|condition| condition.r#type == "DisruptionTarget" && condition.status == "True")
}

/// An object that is stored as JSON. Other programs' JSON may have a `metadata.uid`, too.
#[derive(Deserialize)]
struct JsonObject<Spec, Status> {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    metadata: Metadata,
    spec: Option<Spec>,
    status: Option<Status>,
}

fn json<Spec: DeserializeOwned, Status: DeserializeOwned>(value: &[u8]) -> Option<JsonObject<Spec, Status>> {
    serde_json::from_slice(value).ok()
}

/// The numbers of an object's parts in protobuf.
const METADATA: u32 = 1;
const SPEC: u32 = 2;
const STATUS: u32 = 3;

/// Returns a part of an object that is stored as protobuf. An envelope has the object in its second field.
fn part(value: &[u8], number: u32) -> Option<Message<'_>> {
    Some(Message(value.strip_prefix(b"k8s\0")?).message(2).message(number))
}

/// The identity of an object, and that of its owners.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub uid: String,
    pub(crate) deletion_timestamp: Option<IgnoredAny>,
    pub(crate) labels: Option<IgnoredAny>,
    pub(crate) annotations: Option<IgnoredAny>,
    pub owner_references: Vec<Owner>,
}

impl Metadata {
    /// Returns `None` for a value that is no object with a UID, or is encrypted.
    pub fn of(value: &[u8]) -> Option<Self> {
        Self::read(value).filter(|metadata| !metadata.uid.is_empty())
    }

    /// Also reads the API server's own records, which have no UID.
    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        let Some(metadata) = part(value, METADATA) else {
            return Some(json::<IgnoredAny, IgnoredAny>(value)?.metadata);
        };
        let present = |number| metadata.all(number).next().map(|_| IgnoredAny);
        Some(Self {
            uid: metadata.text(5),
            deletion_timestamp: present(9),
            labels: present(11),
            annotations: present(12),
            owner_references: metadata.all(13).map(Owner::of).collect(),
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Owner {
    kind: String,
    pub name: String,
    pub uid: String,
}

impl Owner {
    fn of(reference: &[u8]) -> Self {
        let owner = Message(reference);
        Self { kind: owner.text(1), name: owner.text(3), uid: owner.text(4) }
    }

    /// Returns whether a key is of the owner's kind. A plural may change the last letter, as in `policies`.
    pub fn has_kind_of(&self, key: &[u8]) -> bool {
        let mut stem = self.kind.to_ascii_lowercase();
        stem.pop();
        let is_resource = |back| segment(key, back).starts_with(stem.as_bytes());
        if is_service(key) { self.kind == "Service" } else { is_resource(2) || is_resource(1) }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceSpec {
    ports: Vec<ServicePort>,
    #[serde(rename = "clusterIP")]
    cluster_ip: String,
    health_check_node_port: u64,
    #[serde(rename = "clusterIPs")]
    cluster_ips: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServicePort {
    node_port: u64,
}

impl ServiceSpec {
    fn of(value: &[u8]) -> Option<Self> {
        let Some(spec) = part(value, SPEC) else { return Some(json::<_, IgnoredAny>(value)?.spec.unwrap_or_default()) };
        Some(Self {
            ports: spec.all(1).map(|port| ServicePort { node_port: Message(port).number(5) }).collect(),
            cluster_ip: spec.text(3),
            health_check_node_port: spec.number(12),
            cluster_ips: spec.all(18).map(|ip| String::from_utf8_lossy(ip).into_owned()).collect(),
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VolumeSpec {
    /// This kind of reference has the same fields as one to an owner.
    claim_ref: Option<Owner>,
    persistent_volume_reclaim_policy: String,
}

impl VolumeSpec {
    fn of(value: &[u8]) -> Option<Self> {
        let Some(spec) = part(value, SPEC) else { return json::<_, IgnoredAny>(value)?.spec };
        Some(Self { claim_ref: spec.all(4).last().map(Owner::of), persistent_volume_reclaim_policy: spec.text(5) })
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodStatus {
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
struct Condition {
    r#type: String,
    status: String,
}

impl PodStatus {
    fn of(value: &[u8]) -> Option<Self> {
        let Some(status) = part(value, STATUS) else { return json::<IgnoredAny, _>(value)?.status };
        let conditions = status.all(2).map(Message).map(|it| Condition { r#type: it.text(1), status: it.text(2) });
        Some(Self { conditions: conditions.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deeply_nested_values_are_no_objects() {
        let groups = [&b"k8s\0"[..], &[0x7b; 1 << 20]].concat();
        let lists = [&br#"{"apiVersion":"v1","kind":"Pod","spec":"#[..], &[b'['; 1 << 20]].concat();
        for value in [groups, lists] {
            assert!(
                !is_object(&value) && addresses_of(&value).unwrap_or_default().is_empty() && !is_being_evicted(&value)
            );
        }
    }
}
