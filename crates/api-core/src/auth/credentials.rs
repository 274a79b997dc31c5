//! The credentials that identify a caller: a token in the call's metadata, or the connection's client certificate.

use http::{HeaderMap, HeaderName};
use std::fmt;
use std::sync::Arc;

/// The header in which etcd's clients send the token.
static TOKEN: HeaderName = HeaderName::from_static("token");

/// The header in which HTTP clients send the token.
static AUTHORIZATION: HeaderName = HeaderName::from_static("authorization");

/// A header that marks requests forwarded by the JSON gateway.
const GATEWAY: &str = "grpcgateway-accept";

/// The optional prefix of a token.
const BEARER: &[u8] = b"Bearer ";

/// The credentials of one call, which have yet to be authenticated.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    token: Option<Box<[u8]>>,
    common_name: Option<Arc<str>>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let token = self.token.as_ref().map(|_| "[redacted]");
        out.debug_struct("Credentials").field("token", &token).field("common_name", &self.common_name).finish()
    }
}

impl Credentials {
    /// Extracts a call's credentials, or returns `None` if it has none. `common_name` comes from the verified client
    /// certificate. It is ignored for requests that a gateway forwards, because the certificate is then the gateway's.
    /// An empty common name counts as a name that matches no user.
    pub(crate) fn read(headers: &HeaderMap, common_name: Option<&Arc<str>>) -> Option<Box<Self>> {
        // Copy the token: the header points into the connection's buffer, which a long call must not keep alive.
        let token = headers.get(&TOKEN).or_else(|| headers.get(&AUTHORIZATION)).map(|token| token.as_bytes().into());
        let certified = common_name.filter(|_| !headers.contains_key(GATEWAY));
        if token.is_none() && certified.is_none() {
            return None;
        }
        Some(Box::new(Self { token, common_name: certified.cloned() }))
    }

    /// Returns the token without the `Bearer ` prefix.
    pub(crate) fn token(&self) -> Option<&[u8]> {
        let token = self.token.as_deref()?;
        Some(token.strip_prefix(BEARER).unwrap_or(token))
    }

    /// Returns the certificate's common name, which identifies the caller only if there is no token.
    pub(crate) fn common_name(&self) -> Option<&Arc<str>> {
        self.common_name.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::{HeaderName, HeaderValue};

    fn read(pairs: &[(&'static str, &'static str)]) -> Credentials {
        let headers = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect();
        *Credentials::read(&headers, Some(&"certified".into())).expect("credentials")
    }

    #[test]
    fn a_token_is_bare_or_a_bearers_and_etcds_place_goes_first() {
        assert_eq!(read(&[("token", "abc.7")]).token(), Some(&b"abc.7"[..]));
        assert_eq!(read(&[("authorization", "Bearer abc.7")]).token(), Some(&b"abc.7"[..]));
        assert_eq!(read(&[("authorization", "x"), ("token", "y")]).token(), Some(&b"y"[..]));
        assert_eq!(read(&[("token", "")]).token(), Some(&b""[..]), "an empty token is a wrong one");
        assert_eq!(read(&[]).token(), None);
    }

    #[test]
    fn a_gateways_certificate_names_nobody() {
        assert_eq!(read(&[]).common_name().map(|name| &**name), Some("certified"));
        assert_eq!(read(&[("grpcgateway-accept", "*/*"), ("token", "x")]).common_name(), None);
        assert_eq!(Credentials::read(&HeaderMap::new(), None), None);
    }

    #[test]
    fn a_token_is_never_printed() {
        assert!(!format!("{:?}", read(&[("token", "secret")])).contains("secret"));
    }
}
