//! gRPC statuses, and their encoding in the trailers that end a call.

use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};
use quorate_go_compat::percent::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use quorate_proto::code::Coded;
use std::borrow::Cow;
use std::fmt;

pub use quorate_proto::code::Code;

/// The header or trailer that carries a call's status code.
pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// The header or trailer that carries a call's error text, percent-encoded.
pub const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// The error of a failed call. Clients compare both the code and the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The status code, which is never [`Code::Ok`].
    pub code: Code,
    /// The error text, as etcd or gRPC-Go words it.
    pub message: Cow<'static, str>,
}

impl<E: Coded> From<E> for Status {
    fn from(error: E) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl fmt::Display for Status {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.go_text())
    }
}

impl std::error::Error for Status {}

impl Status {
    /// Creates an error status.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }

    /// Formats the status as gRPC-Go prints an error. etcd sends this text as the reason for refusing a watcher, and
    /// its clients compare it.
    pub fn go_text(&self) -> String {
        format!("rpc error: code = {} desc = {}", self.code.name(), self.message)
    }

    /// Reads the outcome of a call from headers or trailers. Returns `None` if they have no `grpc-status`.
    pub fn read(headers: &HeaderMap) -> Option<Result<(), Self>> {
        let number = headers.get(GRPC_STATUS)?.to_str().ok().and_then(|text| text.parse::<usize>().ok());
        let code = number.and_then(|number| Code::ALL.get(number).copied()).unwrap_or(Code::Unknown);
        if code == Code::Ok {
            return Some(Ok(()));
        }
        let message = headers.get(GRPC_MESSAGE).map(|value| percent_decoded(value.as_bytes())).unwrap_or_default();
        Some(Err(Self::new(code, message)))
    }

    /// Writes the status into response headers or trailers.
    pub fn write_to(&self, headers: &mut HeaderMap) {
        headers.insert(GRPC_STATUS, HeaderValue::from_static(self.code.digits()));
        if !self.message.is_empty() {
            headers.insert(GRPC_MESSAGE, percent_encoded(&self.message));
        }
    }

    /// Returns trailers that carry this status.
    pub fn trailers(&self) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(2);
        self.write_to(&mut headers);
        headers
    }
}

/// Returns the trailers of a successful call.
pub fn ok_trailers() -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(1);
    headers.insert(GRPC_STATUS, HeaderValue::from_static(Code::Ok.digits()));
    headers
}

/// Applies gRPC's percent-encoding, which escapes the percent sign and all bytes that are not printable ASCII.
fn percent_encoded(text: &str) -> HeaderValue {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    HeaderValue::try_from(percent_encode(text.as_bytes(), ESCAPED).to_string()).expect("only printable ASCII is left")
}

/// Decodes a percent-encoded message. Invalid escapes are kept as they are, as gRPC requires.
pub fn percent_decoded(value: &[u8]) -> String {
    percent_decode(value).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_their_numbers() {
        for (number, code) in Code::ALL.into_iter().enumerate() {
            assert_eq!(code as usize, number);
            assert_eq!(code.digits(), number.to_string());
        }
    }

    #[test]
    fn messages_are_percent_encoded() {
        let trailers = Status::new(Code::Unknown, "50% \u{e4}\n\"leader\"").trailers();
        assert_eq!(trailers[GRPC_STATUS], "2");
        assert_eq!(trailers[GRPC_MESSAGE], "50%25 %C3%A4%0A\"leader\"");
    }

    #[test]
    fn what_was_written_is_read() {
        for text in ["", "50% \u{e4}\n\"leader\"", "%", "100%2", "%zz"] {
            let status = Status::new(Code::Unavailable, text.to_owned());
            assert_eq!(Status::read(&status.trailers()), Some(Err(status)), "{text}");
        }
        assert_eq!(Status::read(&ok_trailers()), Some(Ok(())));
        assert_eq!(Status::read(&HeaderMap::new()), None);
        let mut strange = HeaderMap::new();
        strange.insert(GRPC_STATUS, HeaderValue::from_static("99"));
        strange.insert(GRPC_MESSAGE, HeaderValue::from_static("%zz%2"));
        assert_eq!(Status::read(&strange), Some(Err(Status::new(Code::Unknown, "%zz%2"))));
    }

    #[test]
    fn an_error_is_printed_as_in_go() {
        let status = Status::new(Code::PermissionDenied, "etcdserver: permission denied");
        assert_eq!(status.go_text(), "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    }

    #[test]
    fn an_empty_message_is_left_out() {
        assert!(!Status::new(Code::Internal, "").trailers().contains_key(GRPC_MESSAGE));
    }
}
