//! `/v2/members` and `/v2/machines`.

use super::{
    BodyError, TEXT, check_method, error_response, method_not_allowed, read_body, set_cluster_id, unauthorized,
};
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use quorate_api_core::v2_accounts::documents::field;
use quorate_api_core::{Authorized, V2Request};
use quorate_api_v3::cluster::{self, MemberChangeError};
use quorate_api_v3::gateway::scan;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::connection::DrainingBody;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::grpc::status::Status;
use quorate_net::reply::{self, content};
use quorate_proto::etcdserverpb::Member;
use serde::Serialize;
use serde_json::Value;

/// Maximum size of a request body.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The only text that etcd sends for an unexpected error.
pub(super) const INTERNAL: &str = "Internal Server Error";

/// The status and the message of a request that fails.
type Refusal = (StatusCode, String);

/// A member as the API shows it; the order of the fields is part of the answer.
#[derive(Serialize)]
struct MemberJson {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl From<Member> for MemberJson {
    fn from(member: Member) -> Self {
        let Member { id, name, peer_urls, client_urls, .. } = member;
        Self { id: format!("{id:x}"), name, peer_urls, client_urls }
    }
}

#[derive(Serialize)]
struct List {
    members: Vec<MemberJson>,
}

/// `/v2/machines`.
pub(super) fn machines(call: &Authorized, method: &Method) -> Response<ReplyBody> {
    if let Some(response) = check_method(method, "GET,HEAD") {
        return response;
    }
    let members = call.reader().cluster().members();
    let mut urls: Vec<String> = members.into_iter().flat_map(|member| member.client_urls).collect();
    urls.sort();
    content(TEXT, urls.join(", "))
}

/// `/v2/members` and below; `name` is what follows, "" for the list.
pub(super) async fn handle(caller: &V2Request, request: Request<DrainingBody>, name: &str) -> Response<ReplyBody> {
    if let Some(response) = check_method(request.method(), "GET,POST,DELETE,PUT") {
        return response;
    }
    let Some(call) = &caller.authorize_root_if_write().await else { return unauthorized() };
    let outcome = match *request.method() {
        Method::GET => get(call, name),
        Method::POST => add(call, request).await,
        _ if name.is_empty() => Ok(method_not_allowed(None)),
        Method::PUT => update(call, request, name).await,
        _ => remove(call, name).await,
    };
    let mut response = outcome.unwrap_or_else(|(status, text)| error_response(status, &text));
    set_cluster_id(call.api(), &mut response);
    response
}

/// Returns a response with a JSON document and a newline.
fn json_line(status: StatusCode, document: &impl Serialize) -> Response<ReplyBody> {
    reply::json(status, serde_json::to_string(document).expect("strings are JSON") + "\n")
}

fn get(call: &Authorized, name: &str) -> Result<Response<ReplyBody>, Refusal> {
    let mut members = call.reader().cluster().members().into_iter();
    match name {
        "" => Ok(json_line(StatusCode::OK, &List { members: members.map(MemberJson::from).collect() })),
        "leader" => {
            let leader = call.member().status().leader;
            match members.find(|member| member.id == leader) {
                Some(member) => Ok(json_line(StatusCode::OK, &MemberJson::from(member))),
                None => Err((StatusCode::SERVICE_UNAVAILABLE, "During election".to_owned())),
            }
        }
        _ => Err((StatusCode::NOT_FOUND, "Not found".to_owned())),
    }
}

/// The id that a path names.
fn parse_id(name: &str) -> Result<u64, Refusal> {
    let digits = Some(name).filter(|name| name.bytes().all(|byte| byte.is_ascii_hexdigit()));
    digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).ok_or_else(|| no_such_member(name))
}

fn no_such_member(name: &str) -> Refusal {
    (StatusCode::NOT_FOUND, format!("No such member: {name}"))
}

async fn add(call: &Authorized, request: Request<DrainingBody>) -> Result<Response<ReplyBody>, Refusal> {
    let urls = peer_urls(call, request).await?;
    let added = cluster::add(call, urls, cluster::InitialRole::Voter).await;
    let (member, _) = added.map_err(|error| refused(0, error))?;
    Ok(json_line(StatusCode::CREATED, &MemberJson::from(member)))
}

async fn update(call: &Authorized, request: Request<DrainingBody>, name: &str) -> Result<Response<ReplyBody>, Refusal> {
    let id = parse_id(name)?;
    let urls = peer_urls(call, request).await?;
    if call.reader().cluster().is_removed(id) {
        return Err((StatusCode::INTERNAL_SERVER_ERROR, INTERNAL.to_owned()));
    }
    cluster::update(call, id, urls).await.map_err(|error| refused(id, error))?;
    Ok(no_content())
}

async fn remove(call: &Authorized, name: &str) -> Result<Response<ReplyBody>, Refusal> {
    let id = parse_id(name)?;
    match cluster::remove(call, id).await {
        Ok(_) => Ok(no_content()),
        Err(_) if call.reader().cluster().is_removed(id) => {
            Err((StatusCode::GONE, format!("Member permanently removed: {id:x}")))
        }
        Err(error) => Err(refused(id, error)),
    }
}

fn no_content() -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Empty);
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Converts an error as etcd does. Three errors have their own status and text, and all others are internal errors.
fn refused(id: u64, error: MemberChangeError) -> Refusal {
    match error {
        MemberChangeError::PeerUrlExists => (StatusCode::CONFLICT, "membership: peerURL exists".to_owned()),
        MemberChangeError::MemberExists => (StatusCode::CONFLICT, "membership: ID exists".to_owned()),
        MemberChangeError::MemberNotFound => no_such_member(&format!("{id:x}")),
        MemberChangeError::LearnerNotReady | MemberChangeError::Other(_) => {
            tracing::warn!(reason = &*Status::from(error).message, "v2 response error");
            (StatusCode::INTERNAL_SERVER_ERROR, INTERNAL.to_owned())
        }
    }
}

/// The URLs that a request's body names.
async fn peer_urls(call: &Authorized, request: Request<DrainingBody>) -> Result<Vec<String>, Refusal> {
    let (parts, body) = request.into_parts();
    let bad = |text: String| (StatusCode::BAD_REQUEST, text);
    let given = parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    // As in etcd, parameters are removed, and the type is lowercased only if it had parameters.
    let content_type = match given.split_once(';') {
        Some((kind, _)) => kind.trim().to_lowercase(),
        None => given.to_owned(),
    };
    if content_type != "application/json" {
        let text = format!("Bad Content-Type {content_type}, accept application/json");
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let body = read_body(call.connection(), body, BODY_BYTES_MAX).await.map_err(|error| match error {
        BodyError::TooLong => bad("http: request body too large".to_owned()),
        BodyError::Refused(status) => bad(status.message.into_owned()),
    })?;
    let mut urls = read_urls(&body).map_err(bad)?;
    for url in &urls {
        parse_url(url).map_err(bad)?;
    }
    urls.sort();
    Ok(urls)
}

/// Returns the `peerURLs` of a JSON document. The field's name is matched ignoring case, and the list must not be empty.
pub(super) fn read_urls(body: &[u8]) -> Result<Vec<String>, String> {
    let wrong = |value: &Value, place: &str| {
        let kind = match value {
            Value::String(_) => "string",
            Value::Number(_) => "number",
            Value::Bool(_) => "bool",
            Value::Array(_) => "array",
            _ => "object",
        };
        format!("json: cannot unmarshal {kind} into Go {place}")
    };
    let document: Value =
        serde_json::from_slice(body).map_err(|error| scan::syntax_error(body).unwrap_or_else(|| error.to_string()))?;
    let list = match &document {
        Value::Null => None,
        Value::Object(fields) => field(fields, "peerURLs"),
        other => return Err(wrong(other, "value of type struct { PeerURLs []string \"json:\\\"peerURLs\\\"\" }")),
    };
    let entries = match list {
        None => &[][..],
        Some(Value::Array(entries)) => entries,
        Some(other) => return Err(wrong(other, "struct field .peerURLs of type []string")),
    };
    let read = |entry: &Value| match entry {
        Value::String(url) => Ok(url.trim().to_owned()),
        Value::Null => Ok(String::new()),
        other => Err(wrong(other, "struct field .peerURLs of type string")),
    };
    let urls = entries.iter().map(read).collect::<Result<Vec<_>, _>>()?;
    if urls.is_empty() { Err("no valid URLs given".to_owned()) } else { Ok(urls) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_documents_get_gos_error_texts() {
        let read = |text: &str| read_urls(text.as_bytes());
        let urls = Ok(vec!["http://a:1".to_owned(), String::new()]);
        assert_eq!(read(r#" {"PEERurls":[" http://a:1 ",null],"name":"x"} "#), urls);
        for (text, want) in [
            ("", "unexpected end of JSON input"),
            ("{", "unexpected end of JSON input"),
            ("x", "invalid character 'x' looking for beginning of value"),
            ("\n\nx", "invalid character 'x' looking for beginning of value"),
            ("{\"a\":}", "invalid character '}' looking for beginning of value"),
            ("{} x", "invalid character 'x' after top-level value"),
            ("{\"a\":[],}", "invalid character '}' looking for beginning of object key string"),
            ("{\"a\":[1,]}", "invalid character ']' looking for beginning of value"),
            ("{'a':1}", "invalid character '\\'' looking for beginning of object key string"),
            ("{a:1}", "invalid character 'a' looking for beginning of object key string"),
            ("{\"a\" 1}", "invalid character '1' after object key"),
            ("{\"a\":1 2}", "invalid character '2' after object key:value pair"),
            ("[1 2]", "invalid character '2' after array element"),
            ("null", "no valid URLs given"),
            ("{\"peerURLs\":{}}", "json: cannot unmarshal object into Go struct field .peerURLs of type []string"),
            ("{\"peerURLs\":[1]}", "json: cannot unmarshal number into Go struct field .peerURLs of type string"),
        ] {
            assert_eq!(read(text), Err(want.to_owned()), "{text}");
        }
    }
}
