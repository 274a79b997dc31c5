//! Prints responses about keys as etcdctl does.

use super::http::HttpResponse;
use super::{CommandError, SERVER};
use quorate_cli_common::print::json::{list, object, with};
use quorate_cli_common::print::write_out;
use quorate_go_compat::json::go_string;
use serde_json::{Map, Value, json};
use std::fmt::Write as _;

/// A response about a key: its JSON body, and the index from its header.
pub(super) struct KeyResponse {
    pub(super) document: Value,
    pub(super) index: u64,
}

/// Parses a response about keys. Returns `None` for an empty response, which a watch gets when its server stops.
///
/// # Errors
/// The server's refusal.
pub(super) fn read(response: &HttpResponse) -> Result<Option<KeyResponse>, CommandError> {
    let refused = |text: &str| Err(CommandError::plain(SERVER, text));
    let succeeded = matches!(response.status, 200 | 201);
    if succeeded && response.body.is_empty() {
        return Ok(None);
    }
    let Ok(document) = serde_json::from_slice::<Value>(&response.body) else {
        return refused("client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint");
    };
    if succeeded {
        return Ok(Some(KeyResponse { document, index: response.index }));
    }
    let text = |name: &str| text(&document, name);
    let number = |name: &str| document[name].as_u64().unwrap_or(0);
    refused(&format!("{}: {} ({}) [{}]", number("errorCode"), text("message"), text("cause"), number("index")))
}

pub(super) fn text<'a>(node: &'a Value, name: &str) -> &'a str {
    node[name].as_str().unwrap_or_default()
}

pub(super) fn is_dir(node: &Value) -> bool {
    node["dir"].as_bool().unwrap_or(false)
}

/// A node with the fields and in the order of Go's client.
fn node_json(node: &Value) -> String {
    if node.is_null() {
        return "null".to_owned();
    }
    let mut shown = object(&[("key", &go_string(text(node, "key")))]);
    if is_dir(node) {
        shown = with(shown, &[("dir", &true)]);
    }
    let nodes = node["nodes"].as_array().map_or_else(|| "null".to_owned(), |nodes| list(nodes.iter().map(node_json)));
    shown = with(shown, &[("value", &go_string(text(node, "value"))), ("nodes", &nodes)]);
    for name in ["createdIndex", "modifiedIndex"] {
        shown = with(shown, &[(name, &node[name].as_u64().unwrap_or(0))]);
    }
    if let Some(expiration) = node["expiration"].as_str() {
        shown = with(shown, &[("expiration", &go_string(expiration))]);
    }
    if let Some(ttl) = node["ttl"].as_i64().filter(|&ttl| ttl != 0) {
        shown = with(shown, &[("ttl", &ttl)]);
    }
    shown
}

/// Writes to standard output.
///
/// # Errors
/// The output is closed.
pub(super) fn print(text: &str) -> Result<(), CommandError> {
    write_out(text.as_bytes()).map_err(|failure| CommandError::usage(failure.message))
}

/// Shows a key in the form that `--output` asks for.
///
/// # Errors
/// As [`print()`].
pub(super) fn key(reply: &KeyResponse, form: &str) -> Result<(), CommandError> {
    let (document, empty) = (&reply.document, Value::Object(Map::new()));
    let action = text(document, "action");
    let (node, prev) = (&document["node"], document.get("prevNode").unwrap_or(&empty));
    match form {
        "simple" if action == "delete" => print(&format!("PrevNode.Value: {}\n", text(prev, "value"))),
        "simple" => print(&format!("{}\n", text(node, "value"))),
        "extended" => {
            let number = |name: &str| node[name].as_i64().unwrap_or(0);
            let mut out = format!(
                "Key: {}\nCreated-Index: {}\nModified-Index: {}\n",
                text(node, "key"),
                number("createdIndex"),
                number("modifiedIndex")
            );
            if document.get("prevNode").is_some() {
                let _ = writeln!(out, "PrevNode.Value: {}", text(prev, "value"));
            }
            let _ = writeln!(out, "TTL: {}\nIndex: {}", number("ttl"), reply.index);
            if action != "delete" {
                let _ = writeln!(out, "\n{}", text(node, "value"));
            }
            print(&out)
        }
        "json" => {
            let (node, prev) = (node_json(node), node_json(&document["prevNode"]));
            print(&(object(&[("action", &json!(action)), ("node", &node), ("prevNode", &prev)]) + "\n"))
        }
        other => {
            eprintln!("Unsupported output format: {other}");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, body: &str) -> HttpResponse {
        HttpResponse { status, index: 7, body: body.to_owned().into() }
    }

    #[test]
    fn refusals_have_their_index() {
        let body = r#"{"errorCode":100,"message":"Key not found","cause":"/two","index":4}"#;
        let error = read(&response(404, body)).err().unwrap();
        assert_eq!(error, CommandError { code: SERVER, text: "Error:  100: Key not found (/two) [4]\n".to_owned() });
        assert!(read(&response(200, "")).unwrap().is_none());
        assert!(read(&response(200, "x")).err().unwrap().text.starts_with("Error:  client: response is invalid json."));
    }

    #[test]
    fn nodes_are_written_as_gos_client_does() {
        let out = node_json(&json!({"key": "/a", "value": "<", "modifiedIndex": 5, "createdIndex": 4, "ttl": 9}));
        let want = r#"{"key":"/a","value":"\u003c","nodes":null,"createdIndex":4,"modifiedIndex":5,"ttl":9}"#;
        assert_eq!(out, want);
        let out = node_json(&json!({"dir": true, "nodes": [{"key": "/a"}, {"key": "/b"}]}));
        assert!(
            out.starts_with(r#"{"key":"","dir":true,"value":"","nodes":[{"key":"/a","value":"","nodes":null"#),
            "{out}"
        );
    }
}
