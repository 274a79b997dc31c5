//! The commands for keys and directories.

use super::context::Context;
use super::http::HttpRequest;
use super::show::{self, KeyResponse, is_dir, text};
use super::{CommandError, SERVER, USAGE};
use quorate_go_compat::percent::escaped;
use quorate_go_compat::{user_file, word};
use quorate_store::v2::clean;

pub(super) const FORM: &str = "application/x-www-form-urlencoded";

/// The path of a key in requests, as Go cleans it: a slash at its end stays.
fn path(key: &str) -> String {
    let bytes = word::bytes(key);
    let mut path = "/v2/keys".to_owned();
    for part in clean(&bytes).split(|&byte| byte == b'/').filter(|part| !part.is_empty()) {
        path.push('/');
        path.push_str(&escaped(part).replace('+', "%20"));
    }
    if bytes.ends_with(b"/") {
        path.push('/');
    }
    path
}

/// A query or a form.
fn encoded(fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().map(|(name, value)| format!("{name}={}", escaped(&word::bytes(value))));
    fields.collect::<Vec<_>>().join("&")
}

/// A request about a key, with the fields of its query.
pub(super) fn key_request(method: &'static str, key: &str, query: &[(&str, &str)]) -> HttpRequest {
    let path = path(key);
    HttpRequest::new(method, if query.is_empty() { path } else { format!("{path}?{}", encoded(query)) })
}

/// The same request with a form as its body.
pub(super) fn with_form(request: HttpRequest, form: &[(&str, &str)]) -> HttpRequest {
    HttpRequest { body: Some((FORM, encoded(form))), ..request }
}

pub(super) fn key_of(context: &Context) -> Result<String, CommandError> {
    context.words().first().cloned().ok_or_else(|| CommandError::plain(USAGE, "key required"))
}

/// Returns the second argument, or else the contents of standard input.
fn value_of(context: &Context) -> Result<String, CommandError> {
    if let Some(value) = context.words().get(1) {
        return Ok(value.clone());
    }
    match user_file::read_stream(std::io::stdin()) {
        Ok(bytes) if bytes.is_empty() => Err(CommandError::plain(USAGE, "value required")),
        Ok(bytes) => Ok(word::from_bytes(&bytes)),
        Err(error) => Err(CommandError::plain(USAGE, &format!("cannot read the standard input: {error}"))),
    }
}

async fn send_request(
    context: &Context,
    build: impl FnOnce() -> Result<HttpRequest, CommandError>,
) -> Result<KeyResponse, CommandError> {
    let client = context.client().await?;
    let request = build()?;
    let response = client.send(&request, context.deadline()).await?;
    show::read(&response)?.ok_or_else(|| CommandError::plain(SERVER, "client: response body is empty"))
}

/// The parameters of a write, apart from its key.
#[derive(Default)]
pub(super) struct Change {
    /// `None` makes a directory.
    pub(super) value: Option<String>,
    /// The key's TTL in seconds. The key expires only if this is above 0.
    pub(super) ttl_s: i64,
    pub(super) prev_exist: Option<&'static str>,
    pub(super) prev_value: String,
    pub(super) prev_index: i64,
    pub(super) method: Option<&'static str>,
}

/// The request that makes a change.
pub(super) fn change(key: &str, change: &Change) -> HttpRequest {
    let (prev_index, ttl_s) = (change.prev_index.cast_unsigned().to_string(), change.ttl_s.to_string());
    let (mut query, mut form) = (Vec::new(), Vec::new());
    match &change.value {
        None => query.push(("dir", "true")),
        Some(value) => form.push(("value", value.as_str())),
    }
    if let Some(prev_exist) = change.prev_exist {
        query.push(("prevExist", prev_exist));
    }
    if change.prev_index != 0 {
        query.push(("prevIndex", &prev_index));
    }
    if !change.prev_value.is_empty() {
        query.push(("prevValue", &change.prev_value));
    }
    if change.ttl_s > 0 {
        form.push(("ttl", &ttl_s));
    }
    let request = with_form(key_request(change.method.unwrap_or("PUT"), key, &query), &form);
    HttpRequest { is_one_shot: change.prev_exist == Some("false"), ..request }
}

/// Writes the command's value and time to live, in the way that `options` says, and shows the key.
async fn write(context: &Context, options: Change) -> Result<(), CommandError> {
    let ttl_s = context.args.int("ttl");
    let build = || Ok(change(&key_of(context)?, &Change { value: Some(value_of(context)?), ttl_s, ..options }));
    show::key(&send_request(context, build).await?, context.output())
}

pub(super) async fn set(context: Context) -> Result<(), CommandError> {
    let prev_value = context.args.text("swap-with-value").to_owned();
    let prev_index = context.args.int("swap-with-index");
    write(&context, Change { prev_value, prev_index, ..Change::default() }).await
}

pub(super) async fn update(context: Context) -> Result<(), CommandError> {
    write(&context, Change { prev_exist: Some("true"), ..Change::default() }).await
}

pub(super) async fn mk(context: Context) -> Result<(), CommandError> {
    let options = match context.args.is_set("in-order") {
        true => Change { method: Some("POST"), ..Change::default() },
        false => Change { prev_exist: Some("false"), ..Change::default() },
    };
    write(&context, options).await
}

async fn directory(context: Context, prev_exist: Option<&'static str>) -> Result<(), CommandError> {
    let options = Change { ttl_s: context.args.int("ttl"), prev_exist, ..Change::default() };
    let reply = send_request(&context, || Ok(change(&key_of(&context)?, &options))).await?;
    if context.output() == "simple" { Ok(()) } else { show::key(&reply, context.output()) }
}

pub(super) async fn mkdir(context: Context) -> Result<(), CommandError> {
    directory(context, Some("false")).await
}

pub(super) async fn setdir(context: Context) -> Result<(), CommandError> {
    directory(context, None).await
}

pub(super) async fn updatedir(context: Context) -> Result<(), CommandError> {
    directory(context, Some("true")).await
}

async fn delete(context: &Context, query: &[(&str, &str)]) -> Result<(), CommandError> {
    let reply = send_request(context, || {
        Ok(HttpRequest { is_one_shot: true, ..key_request("DELETE", &key_of(context)?, query) })
    })
    .await?;
    if is_dir(&reply.document["node"]) && context.output() == "simple" {
        return Ok(());
    }
    show::key(&reply, context.output())
}

pub(super) async fn rm(context: Context) -> Result<(), CommandError> {
    let prev_index = context.args.int("with-index").cast_unsigned().to_string();
    let mut query = Vec::new();
    for name in ["recursive", "dir"] {
        if context.args.is_set(name) {
            query.push((name, "true"));
        }
    }
    if !context.args.text("with-value").is_empty() {
        query.push(("prevValue", context.args.text("with-value")));
    }
    if context.args.int("with-index") != 0 {
        query.push(("prevIndex", &prev_index));
    }
    delete(&context, &query).await
}

pub(super) async fn rmdir(context: Context) -> Result<(), CommandError> {
    delete(&context, &[("dir", "true")]).await
}

fn read(context: &Context, key: &str) -> HttpRequest {
    let flag_text = |flag| if context.args.is_set(flag) { "true" } else { "false" };
    key_request(
        "GET",
        key,
        &[("quorum", flag_text("quorum")), ("recursive", flag_text("recursive")), ("sorted", flag_text("sort"))],
    )
}

pub(super) async fn get(context: Context) -> Result<(), CommandError> {
    let reply = send_request(&context, || Ok(read(&context, &key_of(&context)?))).await?;
    let node = &reply.document["node"];
    if is_dir(node) {
        return Err(CommandError { code: USAGE, text: format!("{}: is a directory\n", text(node, "key")) });
    }
    show::key(&reply, context.output())
}

pub(super) async fn ls(context: Context) -> Result<(), CommandError> {
    let key = context.words().first().map_or("/", String::as_str);
    let reply = send_request(&context, || Ok(read(&context, key))).await?;
    if context.output() != "simple" {
        return show::key(&reply, context.output());
    }
    let node = &reply.document["node"];
    let mut out = String::new();
    if !is_dir(node) {
        out += &format!("{}\n", text(node, "key"));
    }
    list_below(&mut out, node, context.args.is_set("p"));
    show::print(&out)
}

/// Lists the children in sorted order, because servers sort them only on request.
fn list_below(out: &mut String, node: &serde_json::Value, with_slashes: bool) {
    let mut nodes: Vec<_> = node["nodes"].as_array().into_iter().flatten().collect();
    nodes.sort_by_key(|child| text(child, "key"));
    nodes.into_iter().for_each(|child| list(out, child, with_slashes));
}

fn list(out: &mut String, node: &serde_json::Value, with_slashes: bool) {
    let slash = if is_dir(node) && with_slashes { "/" } else { "" };
    *out += &format!("{}{slash}\n", text(node, "key"));
    list_below(out, node, with_slashes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_paths() {
        for (key, want) in [
            ("/", "/v2/keys/"),
            ("", "/v2/keys"),
            ("a", "/v2/keys/a"),
            ("//a/./b/", "/v2/keys/a/b/"),
            ("/a b?", "/v2/keys/a%20b%3F"),
        ] {
            assert_eq!(path(key), want, "{key}");
        }
    }

    #[test]
    fn changes_are_forms() {
        let request = change("/a", &Change { value: Some("x y".to_owned()), ttl_s: 5, ..Change::default() });
        assert_eq!((request.method, &*request.path), ("PUT", "/v2/keys/a"));
        assert_eq!(request.body, Some((FORM, "value=x+y&ttl=5".to_owned())));
        let request = change("/d", &Change { prev_exist: Some("true"), prev_index: 4, ..Change::default() });
        assert_eq!(request.path, "/v2/keys/d?dir=true&prevExist=true&prevIndex=4");
    }
}
