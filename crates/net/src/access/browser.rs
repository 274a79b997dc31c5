//! Decides which web pages may send requests to the client port.
//!
//! A browser runs any site's scripts inside the operator's network. Withholding the CORS headers is not enough, because a form's POST
//! and a WebSocket need no preflight, so the request itself is refused. gRPC needs no check, because its content type needs a
//! preflight.
//!
//! No other program may be refused as a browser, and several send a browser's language or origin. So a refusal needs evidence:
//!
//! | request | it comes from a page if |
//! |---|---|
//! | POST, PUT, DELETE | it has an `Origin`, which a page cannot remove |
//! | WebSocket | it has an `Origin`, and a browser's user agent or language. Libraries make up an origin, and a page sets neither of the others |
//! | GET | it has an `Origin`, or a browser's user agent and a language |

use super::{authority, host_name};
use crate::log_throttle::LogThrottle;
use http::header::{
    ACCEPT_LANGUAGE, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    CONTENT_DISPOSITION, HeaderMap, HeaderValue, ORIGIN, UPGRADE, USER_AGENT,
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

/// The web pages that may read the response to an admitted request.
#[derive(Debug, PartialEq, Eq)]
pub enum Audience {
    /// Only a page of the same origin may read it.
    Own,
    /// Pages of this origin may read it too.
    Origin(HeaderValue),
    /// No page may read it. In Firefox, a page can send the very headers of Node's `fetch`, so the request cannot be refused.
    NoPage,
}

impl BrowserPolicy<'_> {
    /// Returns the reason if it refuses the request.
    pub fn admit<B>(&self, request: &Request<B>) -> Result<Audience, String> {
        static REFUSALS: LogThrottle = LogThrottle::new();
        self.judge(request).inspect_err(|reason| {
            if REFUSALS.is_due() {
                tracing::warn!(reason, "refused the request of a web page");
            }
        })
    }

    fn judge<B>(&self, request: &Request<B>) -> Result<Audience, String> {
        let Origins::Only(listed) = self.origins else { return Ok(Audience::Origin(HeaderValue::from_static("*"))) };
        let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let known = || (self.member_urls)().into_iter().filter_map(|url| PageOrigin::parse(&url)).chain(listed.clone());

        // Browsers send `Sec-Fetch-*` only to https and localhost, where no name can be rebound. It also holds behind a reverse
        // proxy that changes the host.
        let site = header("sec-fetch-site");
        if matches!(site, Some("same-origin" | "none")) {
            return Ok(Audience::Own);
        }

        // Every browser's user agent has this word.
        let is_browser = header(USER_AGENT.as_str()).is_some_and(|agent| agent.contains("Gecko"));
        let language = header(ACCEPT_LANGUAGE.as_str());
        let is_library_socket =
            request.headers().contains_key(UPGRADE) && !is_browser && language.is_none_or(|language| language == "*");
        let may_be_rebound = || {
            let host = host_name(request).to_ascii_lowercase();
            !self.is_host_checked && is_public_name(&host) && known().all(|known| known.host != host)
        };
        let rebound = || {
            let (host, origin) = (host_name(request), format!("http://{}", authority(request)));
            Err(format!("a browser may not use the name {host:?} (DNS rebinding), unless --cors names {origin:?}"))
        };

        let Some(origin) = request.headers().get(ORIGIN).filter(|_| !is_library_socket) else {
            // A link may lead to the dashboard, but an image or a script must not probe for keys.
            if site.is_some() && header("sec-fetch-dest") != Some("document") && is_browser {
                return Err("a web page of another origin may not embed a response of this member".to_owned());
            }
            // A page's GET of its own origin has no `Origin`, but it cannot go without a language.
            return match request.method().is_safe() && language.is_some() && may_be_rebound() {
                true if is_browser => rebound(),
                true => Ok(Audience::NoPage),
                false => Ok(Audience::Own),
            };
        };

        let text = origin.to_str().unwrap_or_default();
        if PageOrigin::parse(text).is_some_and(|page| known().any(|known| known == page)) {
            return Ok(Audience::Origin(origin.clone()));
        }
        match text.split_once("://").filter(|(_, page)| site.is_none() && *page == authority(request)) {
            Some((scheme, _)) if scheme != "https" && may_be_rebound() => rebound(),
            Some(_) => Ok(Audience::Own),
            None => Err(format!("a web page of the origin {text:?} may not use this member, unless --cors names it")),
        }
    }
}

/// Returns whether a stranger could own this name, and point it at a member after a browser has loaded a page from it.
fn is_public_name(host: &str) -> bool {
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    !is_address && host.trim_end_matches('.').rsplit_once('.').is_some_and(|(_, top)| !PRIVATE_DOMAINS.contains(&top))
}

impl Audience {
    /// Adds the headers by which a browser follows this.
    pub fn mark(self, headers: &mut HeaderMap) {
        match self {
            Self::Own => {}
            Self::Origin(origin) => {
                headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
                headers.insert(
                    ACCESS_CONTROL_ALLOW_HEADERS,
                    HeaderValue::from_static("accept, content-type, authorization"),
                );
                headers
                    .insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"));
            }
            // Firefox and Chromium discard a response with two different dispositions. Other programs ignore them.
            Self::NoPage => {
                headers.insert(CONTENT_DISPOSITION, HeaderValue::from_static("inline"));
                headers.append(CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROWSER: [(&str, &str); 2] = [("user-agent", "Mozilla/5.0 (X11) Gecko/20100101"), ("accept-language", "en")];

    /// Returns `None` for a refusal.
    fn audience(cors: &str, method: &str, host: &str, headers: &[(&str, &str)]) -> Option<Audience> {
        let request = Request::builder().method(method).header("host", host);
        let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
        let member_urls = || vec!["http://127.0.0.1:2479".to_owned(), "http://m2.example.com:2379".to_owned()];
        let policy = BrowserPolicy {
            origins: &Origins::parse(cors).unwrap(),
            member_urls: &member_urls,
            is_host_checked: false,
        };
        policy.admit(&request.body(()).unwrap()).ok()
    }

    /// Returns the allowed origin of a browser's GET, or `None` for a refusal.
    fn admitted(cors: &str, host: &str, headers: &[(&str, &str)]) -> Option<String> {
        audience(cors, "GET", host, &[&BROWSER, headers].concat()).map(|audience| match audience {
            Audience::Origin(origin) => origin.to_str().unwrap().to_owned(),
            _ => String::new(),
        })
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
        let origin = ("origin", "http://evil.example:2379");
        for headers in [&[][..], &[origin], &[origin, ("upgrade", "websocket")]] {
            assert_eq!(admitted("", "evil.example:2379", headers), None, "{headers:?}");
        }
        assert_eq!(audience("", "POST", "evil.example:2379", &[origin]), None);
        for host in ["10.0.0.1:2379", "[fd00::1]", "m1:2379", "kv.default.svc", "m2.example.com:80"] {
            assert!(admitted("", host, &[]).is_some(), "{host}");
        }
        assert!(admitted("http://kv.example:2379", "kv.example:2379", &[]).is_some());
    }

    #[test]
    fn other_programs_are_served_at_any_name() {
        let node = [("user-agent", "node"), ("accept-language", "*")];
        let qt = [("user-agent", "Mozilla/5.0"), ("accept-language", "en-US,*")];
        for headers in [node, qt, BROWSER] {
            assert_eq!(audience("", "POST", "etcd.shop", &headers), Some(Audience::Own));
        }
        for headers in [node, qt] {
            assert_eq!(audience("", "GET", "etcd.shop", &headers), Some(Audience::NoPage));
        }

        let socket = [("upgrade", "websocket"), ("origin", "http://etcd.shop")];
        for host in ["etcd.shop", "upstream"] {
            assert!(audience("", "GET", host, &socket).is_some());
            assert!(audience("", "GET", host, &[socket, node].concat()).is_some());
            assert!(BROWSER.iter().all(|&sign| audience("", "GET", host, &[&socket[..], &[sign]].concat()).is_none()));
        }
    }
}
