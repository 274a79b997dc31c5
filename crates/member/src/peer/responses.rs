//! Builds the plain HTTP responses of the peer port.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, IntoHeaderName};
use http::{Response, StatusCode};
use http_body_util::Full;
use quorate_store::reader::StoreReader;

pub(super) type PeerResponse = Response<Full<Bytes>>;

pub(super) fn text(status: StatusCode, body: impl Into<Bytes>) -> PeerResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
}

pub(super) fn method_not_allowed() -> PeerResponse {
    text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n")
}

pub(super) fn json(body: String) -> PeerResponse {
    with_header(text(StatusCode::OK, body), CONTENT_TYPE, "application/json")
}

/// Sets a header. `value` must consist of visible ASCII characters.
pub(super) fn with_header(mut response: PeerResponse, name: impl IntoHeaderName, value: &str) -> PeerResponse {
    response.headers_mut().insert(name, HeaderValue::from_str(value).expect("visible ASCII"));
    response
}

/// Returns the body of `/members`, in etcd's format.
pub(super) fn members_json(reader: &StoreReader) -> String {
    let members: Vec<String> = reader
        .cluster()
        .members()
        .iter()
        .map(|member| {
            let list = |urls: &[String]| serde_json::Value::from(urls.to_vec()).to_string();
            let mut fields = vec![format!("\"id\":{}", member.id), format!("\"peerURLs\":{}", list(&member.peer_urls))];
            if member.is_learner {
                fields.push("\"isLearner\":true".to_owned());
            }
            if member.is_replica {
                fields.push("\"isReplica\":true".to_owned());
            }
            if !member.name.is_empty() {
                fields.push(format!("\"name\":{}", serde_json::Value::from(member.name.as_str())));
            }
            if !member.client_urls.is_empty() {
                fields.push(format!("\"clientURLs\":{}", list(&member.client_urls)));
            }
            format!("{{{}}}", fields.join(","))
        })
        .collect();
    format!("[{}]\n", members.join(","))
}
