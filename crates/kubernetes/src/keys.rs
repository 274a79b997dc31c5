//! Tells from a key which object lies there. The API server's prefix may be any, so most rules count from the key's end.

/// The key that an API server must write before each compaction.
pub const COMPACTOR_KEY: &[u8] = b"compact_rev_key";

/// Returns the namespace that an object belongs to, or that it is. `path` follows the API server's prefix.
///
/// A resource takes one segment of the path, or two if the first is `services` or an API group. Only groups contain a dot.
pub fn namespace_of(path: &[u8]) -> Option<&[u8]> {
    let has_group = |first: &[u8]| first == b"services" || first.contains(&b'.');
    match path.split(|&byte| byte == b'/').collect::<Vec<_>>()[..] {
        [b"namespaces", name] => Some(name),
        [first, namespace, _] if !has_group(first) => Some(namespace),
        [first, _, namespace, _] if has_group(first) => Some(namespace),
        _ => None,
    }
}

/// Returns the part of such a path that all objects of its resource share.
pub fn resource_of(path: &[u8]) -> &[u8] {
    let own_segments = if namespace_of(path).is_some() && !path.starts_with(b"namespaces/") { 2 } else { 1 };
    path.rsplitn(own_segments + 1, |&byte| byte == b'/').last().unwrap_or_default()
}

/// Returns the segment of a key that lies `back` segments before its last one.
pub fn segment(key: &[u8], back: usize) -> &[u8] {
    key.rsplit(|&byte| byte == b'/').nth(back).unwrap_or_default()
}

/// Returns whether a key may be that of a namespace itself. The value cannot tell, because it may be encrypted.
pub fn is_namespace(key: &[u8]) -> bool {
    segment(key, 1) == b"namespaces"
}

pub fn is_service(key: &[u8]) -> bool {
    segment(key, 3) == b"services" && segment(key, 2) == b"specs"
}

pub fn is_volume(key: &[u8]) -> bool {
    segment(key, 1) == b"persistentvolumes"
}

pub fn is_claim(key: &[u8]) -> bool {
    segment(key, 2) == b"persistentvolumeclaims"
}

/// Returns whether Kubernetes itself creates an object again as soon as it is deleted, and makes it the owner of nothing.
pub fn is_root_certificate(key: &[u8]) -> bool {
    segment(key, 2) == b"configmaps" && segment(key, 0) == b"kube-root-ca.crt"
}

/// Returns whether objects of this resource come and go all the time. Their dependents go with them, and are not handed on.
pub fn is_transient(key: &[u8]) -> bool {
    segment(key, 2) == b"pods" || matches!(segment(key, 1), b"minions" | b"ipaddresses" | b"certificatesigningrequests")
}

pub fn is_event(key: &[u8]) -> bool {
    segment(key, 2) == b"events"
}

/// Returns whether Kubernetes attaches this key to a lease: it is an event, or the address of an API server. None of them is a
/// lock. Under another prefix than the default, the value must show Kubernetes' encoding.
pub fn is_leased(key: &[u8], value: &[u8]) -> bool {
    (key.starts_with(b"/registry/") || value.starts_with(b"k8s"))
        && (is_event(key) || matches!(segment(key, 1), b"masterleases" | b"peerserverleases"))
}

/// Returns whether an API server or a controller manager writes this key at its start, or it is a Lease of theirs or of a node.
/// `is_plain` says that the object is small and shows no labels or annotations, like the accounts of controllers.
pub(crate) fn is_of_control_plane(key: &[u8], is_plain: bool) -> bool {
    let name = segment(key, 0);
    match (segment(key, 2), segment(key, 1)) {
        (b"leases", b"kube-system" | b"kube-node-lease") => true,
        (b"roles" | b"rolebindings", b"kube-system" | b"kube-public") => {
            name.starts_with(b"system") || name == b"extension-apiserver-authentication-reader"
        }
        (b"serviceaccounts", b"kube-system") => is_plain,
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

/// Returns whether Kubernetes updates this object before it lets others go: a budget counts an eviction, a Job counts its
/// finished pods, a workload is scaled down, and a volume is released.
pub(crate) fn governs_deletions(key: &[u8]) -> bool {
    is_volume(key)
        || matches!(
            segment(key, 2),
            b"poddisruptionbudgets" | b"jobs" | b"deployments" | b"replicasets" | b"statefulsets"
        )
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
