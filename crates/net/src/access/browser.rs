//! Decides which web pages may send requests to the client port.
//!
//! A browser runs any site's scripts inside the operator's network. Withholding the CORS headers is not enough, because a form's POST
//! and a WebSocket need no preflight, so the request itself is refused. The rules use only headers that a page cannot forge or
//! remove. gRPC needs no check, because its content type needs a preflight.

use super::{authority, host_name};
use http::header::{
    ACCEPT_ENCODING, ACCEPT_LANGUAGE, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, HeaderMap, HeaderValue, ORIGIN, UPGRADE,
};
use http::{Request, Uri};
use std::net::IpAddr;

/// The top-level domains in which nobody can register a name.
const PRIVATE_DOMAINS: [&str; 5] = ["internal", "local", "localdomain", "localhost", "svc"];

/// The scheme, host and port of a web page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageOrigin {
    scheme: String,
    host: String,
    port: u16,
}

impl PageOrigin {
    fn parse(url: &str) -> Option<Self> {
        let url: Uri = url.to_ascii_lowercase().parse().ok()?;
        let scheme = url.scheme_str()?.to_owned();
        // Members advertise one of these two, and people type the other.
        let host = url.host().map(|host| if host == "127.0.0.1" { "localhost" } else { host })?.to_owned();
        let port = url.port_u16().unwrap_or(if scheme == "https" { 443 } else { 80 });
        (url.path() == "/").then_some(Self { scheme, host, port })
    }
}

/// `--cors`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origins {
    Any,
    Only(Vec<PageOrigin>),
}

impl Origins {
    /// Parses a comma-separated list. A `*` in the list allows every origin.
    pub fn parse(list: &str) -> Result<Self, String> {
        let items = || list.split(',').map(str::trim).filter(|item| !item.is_empty());
        let parse = |item: &str| {
            PageOrigin::parse(item).ok_or_else(|| format!("{item:?} is not an origin such as https://app.example:8443"))
        };
        let origins = items().filter(|item| *item != "*").map(parse).collect::<Result<_, _>>()?;
        Ok(if items().any(|item| item == "*") { Self::Any } else { Self::Only(origins) })
    }
}

/// The pages that one connection serves.
pub struct BrowserPolicy<'a> {
    pub origins: &'a Origins,
    /// Returns the members' client URLs. A member's dashboard calls the other members.
    pub member_urls: &'a dyn Fn() -> Vec<String>,
    /// Whether TLS or `--host-whitelist` vouches for the name by which this server was called.
    pub is_host_checked: bool,
}

impl BrowserPolicy<'_> {
    /// Returns the response's `Access-Control-Allow-Origin` if it needs one, or the reason for a refusal.
    pub fn admit<B>(&self, request: &Request<B>) -> Result<Option<HeaderValue>, String> {
        let Origins::Only(listed) = self.origins else { return Ok(Some(HeaderValue::from_static("*"))) };
        let headers = request.headers();
        let known = || (self.member_urls)().into_iter().filter_map(|url| PageOrigin::parse(&url)).chain(listed.clone());

        // Browsers send `Sec-Fetch-*` only to https and localhost, where no name can be rebound. It also holds behind a reverse
        // proxy that changes the host.
        let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
        if matches!(site, Some(b"same-origin" | b"none")) {
            return Ok(None);
        }

        let may_be_rebound = match headers.get(ORIGIN) {
            Some(header) => {
                let text = header.to_str().unwrap_or_default();
                if PageOrigin::parse(text).is_some_and(|page| known().any(|known| known == page)) {
                    return Ok(Some(header.clone()));
                }
                match text.split_once("://") {
                    Some((scheme, page)) if site.is_none() && page == authority(request) => {
                        // Some WebSocket libraries send an origin.
                        scheme != "https" && (is_plain_browser(headers) || !headers.contains_key(UPGRADE))
                    }
                    _ => {
                        return Err(format!(
                            "a web page of the origin {text:?} may not use this member, unless --cors names it"
                        ));
                    }
                }
            }
            // A link may lead to the dashboard, but an image or a script must not probe for keys.
            None if site.is_some() && headers.get("sec-fetch-dest").is_none_or(|place| place != "document") => {
                return Err("a web page of another origin may not embed a response of this member".to_owned());
            }
            // A page's GET of its own origin has no `Origin`.
            None => is_plain_browser(headers),
        };

        let host = host_name(request).to_ascii_lowercase();
        if may_be_rebound && !self.is_host_checked && is_public_name(&host) && known().all(|known| known.host != host) {
            let origin = format!("http://{}", authority(request));
            return Err(format!(
                "a browser may not use the name {host:?} (DNS rebinding), unless --cors names {origin:?}"
            ));
        }
        Ok(None)
    }
}

/// Returns whether a request looks like a browser's over plain HTTP. A page can change the user agent, but cannot remove the language.
/// The `fetch` of Node and of Deno has a language too, but also a mode or Brotli, which browsers keep for secure addresses.
fn is_plain_browser(headers: &HeaderMap) -> bool {
    let takes_brotli = headers
        .get(ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|codings| codings.contains("br"));
    headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode") && !takes_brotli
}

/// Returns whether a stranger could own this name, and point it at a member after a browser has loaded a page from it.
fn is_public_name(host: &str) -> bool {
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    !is_address && host.trim_end_matches('.').rsplit_once('.').is_some_and(|(_, top)| !PRIVATE_DOMAINS.contains(&top))
}

/// Adds the CORS headers that let pages of `origin` read the response.
pub fn add_cors_headers(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("accept, content-type, authorization"));
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the allowed origin, or `None` for a refusal.
    fn admitted(cors: &str, host: &str, headers: &[(&str, &str)]) -> Option<String> {
        let request =
            headers.iter().fold(Request::builder().header("host", host), |it, (name, value)| it.header(*name, *value));
        let member_urls = || vec!["http://127.0.0.1:2479".to_owned(), "http://m2.example.com:2379".to_owned()];
        let policy = BrowserPolicy {
            origins: &Origins::parse(cors).unwrap(),
            member_urls: &member_urls,
            is_host_checked: false,
        };
        let origin = policy.admit(&request.body(()).unwrap()).ok()?;
        Some(origin.map(|origin| origin.to_str().unwrap().to_owned()).unwrap_or_default())
    }

    #[test]
    fn only_listed_pages_and_those_of_members_may_call() {
        let from = |cors, origin| admitted(cors, "localhost:2379", &[("origin", origin)]);
        for origin in ["http://localhost:8080", "null", "https://m2.example.com:2379", "http://app.example", ""] {
            assert_eq!(from("", origin), None, "{origin}");
            assert_eq!(from("https://app.example", origin), None, "{origin}");
            assert_eq!(from("*", origin).unwrap(), "*");
        }
        for origin in ["http://localhost:2479", "http://m2.example.com:2379", "https://app.example"] {
            assert_eq!(from("https://App.example:443", origin).unwrap(), origin);
        }
        assert!(Origins::parse("app.example").is_err() && Origins::parse("https://app.example/page").is_err());
    }

    #[test]
    fn a_page_may_call_its_own_address_through_tunnels_and_proxies() {
        assert!(admitted("", "localhost:9999", &[("origin", "http://localhost:9999")]).is_some());
        assert!(admitted("", "kv.example", &[("origin", "https://kv.example")]).is_some());
        assert!(
            admitted("", "upstream", &[("origin", "https://kv.example"), ("sec-fetch-site", "same-origin")]).is_some()
        );
    }

    #[test]
    fn another_site_may_link_but_not_embed() {
        let loads =
            |place| admitted("", "localhost:2379", &[("sec-fetch-site", "same-site"), ("sec-fetch-dest", place)]);
        assert!(loads("document").is_some() && loads("image").is_none() && loads("object").is_none());
    }

    #[test]
    fn a_browser_may_not_use_a_name_that_a_stranger_could_own() {
        let browser = [("accept-language", "en")];
        assert_eq!(admitted("", "evil.example:2379", &browser), None);
        assert_eq!(admitted("", "evil.example:2379", &[("origin", "http://evil.example:2379")]), None);
        for host in ["10.0.0.1:2379", "[fd00::1]", "m1:2379", "kv.default.svc", "m2.example.com:80"] {
            assert!(admitted("", host, &browser).is_some(), "{host}");
        }
        assert!(admitted("http://kv.example:2379", "kv.example:2379", &browser).is_some());
        assert!(admitted("", "kv.example", &[]).is_some());
        assert!(admitted("", "kv.example", &[("accept-language", "*"), ("sec-fetch-mode", "cors")]).is_some());
        assert!(admitted("", "kv.example", &[("accept-language", "*"), ("accept-encoding", "gzip,br")]).is_some());

        let socket = [("origin", "http://kv.example"), ("upgrade", "websocket"), browser[0]];
        assert!(admitted("", "kv.example", &socket[..2]).is_some() && admitted("", "kv.example", &socket).is_none());
    }
}
