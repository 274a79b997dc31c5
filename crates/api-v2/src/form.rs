//! Forms as Go reads them: percent-encoding, the body's fields in front of the query's, and Go's words for what is wrong.

use super::media;
use http::Method;
use quorate_go_compat::parse_bool;
use quorate_go_compat::percent::{PATH, percent_decode, percent_encode, wrong_escape};

/// The media type of a body that is a form.
const FORM: &str = "application/x-www-form-urlencoded";

/// A form's fields, those of the body first.
#[derive(Debug, Default)]
pub(super) struct Form(Vec<(Vec<u8>, Vec<u8>)>);

impl Form {
    /// Reads the query and, where there is one, the body; or tells why it cannot be read.
    pub(super) fn read(method: &Method, content_type: Option<&str>, query: &str, body: &[u8]) -> Result<Self, String> {
        let mut fields = Vec::new();
        let mut failure = None;
        let has_form = matches!(*method, Method::POST | Method::PUT | Method::PATCH);
        if let Some(content_type) = content_type.filter(|text| has_form && !text.is_empty()) {
            // Nearly every client says exactly this.
            let (is_form, wrong) = if content_type == FORM {
                (true, None)
            } else {
                let (media, wrong) = media::read(content_type);
                (media == FORM, wrong)
            };
            failure = wrong.map(str::to_owned);
            if is_form {
                failure = failure.or(read_fields(body, &mut fields));
            }
        }
        failure = failure.or(read_fields(query.as_bytes(), &mut fields));
        match failure {
            Some(text) => Err(text),
            None => Ok(Self(fields)),
        }
    }

    /// A field's first value.
    pub(super) fn get(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(own, _)| own == name.as_bytes()).map(|(_, value)| &value[..])
    }

    /// A field's first value; empty when it is not there.
    pub(super) fn text(&self, name: &str) -> &[u8] {
        self.get(name).unwrap_or(&[])
    }

    /// A number; 0 when it is not there.
    pub(super) fn number(&self, name: &str) -> Result<u64, ()> {
        let Some(value) = self.get(name) else { return Ok(0) };
        if value.is_empty() || !value.iter().all(u8::is_ascii_digit) {
            return Err(());
        }
        std::str::from_utf8(value).map_err(drop)?.parse().map_err(drop)
    }

    /// A switch; `None` when it is not there.
    pub(super) fn switch(&self, name: &str) -> Result<Option<bool>, ()> {
        let Some(value) = self.get(name) else { return Ok(None) };
        parse_bool(std::str::from_utf8(value).map_err(drop)?).map(Some).map_err(drop)
    }
}

/// Appends the valid fields, and returns the error of the first invalid one. As in Go, the error for a semicolon replaces an
/// earlier error.
fn read_fields(text: &[u8], into: &mut Vec<(Vec<u8>, Vec<u8>)>) -> Option<String> {
    let (mut failure, mut start) = (None, 0);
    for end in memchr::memchr_iter(b'&', text).chain([text.len()]) {
        let pair = &text[start..end];
        start = end + 1;
        if pair.is_empty() {
            continue;
        }
        if pair.contains(&b';') {
            failure = Some("invalid semicolon separator in query".to_owned());
            continue;
        }
        let at = pair.iter().position(|&byte| byte == b'=').unwrap_or(pair.len());
        let read = |part: &[u8]| unescape(part, true);
        match (read(&pair[..at]), read(pair.get(at + 1..).unwrap_or(&[]))) {
            (Ok(name), Ok(value)) => into.push((name, value)),
            (Err(text), _) | (_, Err(text)) => failure = failure.or(Some(text)),
        }
    }
    failure
}

fn unescape(text: &[u8], is_query: bool) -> Result<Vec<u8>, String> {
    // Most values are large or plain, and this is seen many bytes at a time.
    if memchr::memchr2(b'%', if is_query { b'+' } else { b'%' }, text).is_none() {
        return Ok(text.to_vec());
    }
    if let Some(wrong) = wrong_escape(text) {
        // Quoted as Go's `%q` writes plain text.
        return Err(format!("invalid URL escape {:?}", String::from_utf8_lossy(wrong)));
    }
    let spaced: Vec<u8> = text.iter().map(|&byte| if is_query && byte == b'+' { b' ' } else { byte }).collect();
    Ok(percent_decode(&spaced).collect())
}

/// Percent-decodes a path. Returns `None` if an escape is invalid.
pub(super) fn unescape_path(path: &str) -> Option<Vec<u8>> {
    unescape(path.as_bytes(), false).ok()
}

/// Percent-encodes a path.
pub(super) fn escape_path(path: &[u8]) -> String {
    percent_encode(path, PATH).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &str, body: &str) -> Result<Form, String> {
        Form::read(&Method::PUT, Some("application/x-www-form-urlencoded; charset=x"), query, body.as_bytes())
    }

    #[test]
    fn bodies_come_first_and_escapes_are_undone() {
        let form = read("value=query&dir=TRUE&a+b=%2b", "value=body+%41&&empty").unwrap();
        assert_eq!(form.text("value"), b"body A");
        assert_eq!((form.get("empty"), form.get("none"), form.text("a b")), (Some(&b""[..]), None, &b"+"[..]));
        assert_eq!(
            (form.switch("dir"), form.switch("none"), form.switch("value")),
            (Ok(Some(true)), Ok(None), Err(()))
        );
        assert_eq!((form.number("none"), form.number("empty")), (Ok(0), Err(())));
    }

    #[test]
    fn failures_are_told_in_gos_words() {
        assert_eq!(read("a=%zz", "").unwrap_err(), "invalid URL escape \"%zz\"");
        assert_eq!(read("a=%z", "").unwrap_err(), "invalid URL escape \"%z\"");
        assert_eq!(read("a=%zz&b;c", "").unwrap_err(), "invalid semicolon separator in query");
        assert_eq!(unescape_path("/a%2fb+c"), Some(b"/a/b+c".to_vec()));
        assert_eq!(escape_path(b"/a b;\xff"), "/a%20b;%FF");
    }
}
