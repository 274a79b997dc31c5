//! Parses the request headers of a gRPC call in a single pass.

use crate::grpc::status::{Code, Status};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::uri::PathAndQuery;
use http::{HeaderMap, Request};
use std::time::Duration;

/// The part of a call's headers that matters to the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallHead {
    /// The call's timeout, or `None` if the client waits indefinitely.
    pub timeout: Option<Duration>,
    /// Whether the call must fail at a member that knows no leader (etcd's metadata `hasleader: true`).
    pub require_leader: bool,
    /// The value of `grpc-encoding`, unless it is `identity`.
    pub encoding: Option<String>,
}

impl CallHead {
    /// Reads the headers. A malformed timeout is an error, as it is in gRPC-Go.
    pub fn read(headers: &HeaderMap) -> Result<Self, Status> {
        let mut head = Self::default();
        for (name, value) in headers {
            match name.as_str() {
                "grpc-timeout" => {
                    let Some(timeout) = parse_timeout(value.as_bytes()) else {
                        return Err(Status::new(
                            Code::Internal,
                            format!("malformed grpc-timeout: {}", String::from_utf8_lossy(value.as_bytes())),
                        ));
                    };
                    head.timeout = Some(timeout);
                }
                "hasleader" => head.require_leader = value.as_bytes() == b"true",
                "grpc-encoding" if value.as_bytes() != b"identity" => {
                    head.encoding = Some(String::from_utf8_lossy(value.as_bytes()).into_owned());
                }
                _ => {}
            }
        }
        Ok(head)
    }
}

/// Returns whether a content type is `application/grpc`, alone or with a suffix or parameter.
pub fn is_grpc(content_type: &[u8]) -> bool {
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// Returns the request's content type, or an empty slice if it has none.
pub fn content_type<B>(request: &Request<B>) -> &[u8] {
    request.headers().get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes)
}

/// Returns the request's path including any query. gRPC methods have no query, so a path with a query names an unknown
/// method.
pub fn full_path<B>(request: &Request<B>) -> &str {
    request.uri().path_and_query().map_or("", PathAndQuery::as_str)
}

/// Parses a `grpc-timeout` value, which consists of up to eight digits and a unit.
fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (&unit, digits) = value.split_last()?;
    if digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let amount: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(amount * 3600),
        b'M' => Duration::from_secs(amount * 60),
        b'S' => Duration::from_secs(amount),
        b'm' => Duration::from_millis(amount),
        b'u' => Duration::from_micros(amount),
        b'n' => Duration::from_nanos(amount),
        _ => return None,
    })
}

/// Writes a `grpc-timeout` value in the finest unit for which eight digits are enough.
pub fn timeout_value(timeout: Duration) -> HeaderValue {
    const AMOUNT_MAX: u128 = 99_999_999;
    let (mut amount, mut unit) = (timeout.as_nanos(), 'n');
    for (factor, coarser) in [(1000, 'u'), (1000, 'm'), (1000, 'S'), (60, 'M'), (60, 'H')] {
        if amount > AMOUNT_MAX {
            (amount, unit) = (amount / factor, coarser);
        }
    }
    HeaderValue::try_from(format!("{}{unit}", amount.min(AMOUNT_MAX))).expect("digits and a letter")
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::{HeaderName, HeaderValue};

    fn read(pairs: &[(&'static str, &'static str)]) -> Result<CallHead, Status> {
        let headers = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        CallHead::read(&headers)
    }

    #[test]
    fn timeouts_have_six_units() {
        for (text, expected) in [
            ("2H", Duration::from_secs(7200)),
            ("3M", Duration::from_secs(180)),
            ("99999999S", Duration::from_secs(99_999_999)),
            ("5m", Duration::from_millis(5)),
            ("7u", Duration::from_micros(7)),
            ("0n", Duration::ZERO),
        ] {
            assert_eq!(parse_timeout(text.as_bytes()), Some(expected), "{text}");
        }
        for text in ["", "S", "1", "1s", "-1S", "123456789S", "1 S"] {
            assert_eq!(parse_timeout(text.as_bytes()), None, "{text}");
        }
        assert_eq!(read(&[("grpc-timeout", "x")]).unwrap_err().code, Code::Internal);
    }

    #[test]
    fn a_timeout_is_written_in_the_finest_unit_that_fits() {
        for (timeout, text) in [
            (Duration::ZERO, "0n"),
            (Duration::from_nanos(99_999_999), "99999999n"),
            (Duration::from_millis(100), "100000u"),
            (Duration::from_secs(100), "100000m"),
            (Duration::from_secs(100_000), "100000S"),
            (Duration::from_secs(120_000_000), "2000000M"),
            (Duration::from_secs(7_200_000_000), "2000000H"),
            (Duration::MAX, "99999999H"),
        ] {
            assert_eq!(timeout_value(timeout), text);
        }
    }

    #[test]
    fn headers_are_read_in_one_pass() {
        let head = read(&[
            ("te", "trailers"),
            ("grpc-timeout", "1S"),
            ("hasleader", "true"),
            ("grpc-encoding", "snappy"),
            ("user-agent", "x"),
        ])
        .unwrap();
        assert_eq!(head.timeout, Some(Duration::from_secs(1)));
        assert!(head.require_leader);
        assert_eq!(head.encoding.as_deref(), Some("snappy"));
        assert_eq!(read(&[("grpc-encoding", "identity"), ("hasleader", "false")]).unwrap(), CallHead::default());
    }

    #[test]
    fn grpc_content_types() {
        for text in ["application/grpc", "application/grpc+proto", "application/grpc;charset=x"] {
            assert!(is_grpc(text.as_bytes()), "{text}");
        }
        for text in ["application/grpcx", "text/plain", "", "application/json"] {
            assert!(!is_grpc(text.as_bytes()), "{text}");
        }
    }
}
