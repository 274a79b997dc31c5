//! The table of methods.

use quorate_proto::descriptor::{FieldKind, method as method_of};
use quorate_proto::method::{Method, service_exists};

#[test]
fn every_method_is_found_by_its_path() {
    for (number, &method) in Method::ALL.iter().enumerate() {
        assert_eq!(method as usize, number);
        assert_eq!(Method::find(&format!("/{}/{}", method.service(), method.name())), Some(method));
    }
    for path in ["", "/", "/etcdserverpb.KV/", "/etcdserverpb.KV/put", "etcdserverpb.KV/Put", "/etcdserverpb.KV/Put/"] {
        assert_eq!(Method::find(path), None, "{path}");
    }
    for method in Method::ALL {
        let Some((request, _)) = method_of(method.path()) else { continue };
        let nests = request.fields.iter().any(|field| matches!(field.kind, FieldKind::Message(_)));
        assert_eq!(method.shape().full_name, if nests { request.full_name } else { "" }, "{method:?}");
    }
    assert!(service_exists("v3lockpb.Lock"));
    assert!(!service_exists("v3lockpb"));
}
