//! Maps the paths of the JSON gateway to gRPC methods. The table in [`quorate_proto::method`] lists each method's
//! routes.

use quorate_go_compat::percent::percent_decode;
use quorate_proto::method::{Method, Property};
use std::borrow::Cow;

/// The prefix that etcd's older clients use instead of [`ROOT`].
const ROOT_BETA: &str = "/v3beta/";

/// The prefix of all paths of the gateway.
pub const ROOT: &str = "/v3/";

/// Returns the gRPC method that a POST to `path` calls.
pub fn find(path: &str) -> Option<Method> {
    Method::find_route(path.strip_prefix(ROOT)?)
}

/// Normalizes a request's path: decodes percent escapes, and replaces `/v3beta/` with `/v3/`.
pub fn normalize_path(path: &str) -> Cow<'_, str> {
    let path = decoded(path);
    match path.strip_prefix(ROOT_BETA) {
        Some(rest) => Cow::Owned(format!("{ROOT}{rest}")),
        None => path,
    }
}

/// Decodes percent escapes. A path that is wrongly encoded stays as it is, and so matches no route.
fn decoded(path: &str) -> Cow<'_, str> {
    percent_decode(path.as_bytes()).decode_utf8().unwrap_or(Cow::Borrowed(path))
}

/// Returns whether a request for `path` may wait for another client, as a lock does.
pub fn waits_for_others(path: &str) -> bool {
    find(&normalize_path(path)).is_some_and(|method| method.has(Property::Waits))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::descriptor;

    #[test]
    fn paths_are_found_as_they_are_written() {
        assert_eq!(find("/v3/kv/range"), Some(Method::Range));
        assert_eq!(find("/v3/kv/lease/leases"), Some(Method::LeaseLeases));
        for path in ["/v3/kv/range/", "/v3/", "/v3", "/v3/kv", "/kv/range", "/v3/kv/rangestream", "/V3/kv/range"] {
            assert_eq!(find(path), None, "{path}");
        }
    }

    #[test]
    fn every_method_with_a_route_has_its_messages() {
        for method in Method::ALL {
            let path = format!("/{}/{}", method.service(), method.name());
            assert_eq!(
                descriptor::method(&path).is_some(),
                method.service() != "grpc.health.v1.Health" && *method != Method::Backup,
                "{path}"
            );
        }
    }

    #[test]
    fn paths_are_decoded() {
        for (path, text) in [("/a", "/a"), ("/%61%2fb", "/a/b"), ("/%", "/%"), ("/%zz%4", "/%zz%4"), ("/%ff", "/%ff")] {
            assert_eq!(decoded(path), text);
        }
    }
}
