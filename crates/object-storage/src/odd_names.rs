//! Takes objects with odd names out of a storage's listings.
//!
//! `object_store` fails a whole listing for one name with `//`, `..` or a control character. Anybody who shares the bucket can make
//! such a name, and none of them is ours.

use bytes::Bytes;
use futures::future::BoxFuture;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::path::Path;

/// The elements of an object and of its name: at S3 and Google, and at Azure.
const ELEMENTS: [[&str; 4]; 2] =
    [["<Contents>", "</Contents>", "<Key>", "</Key>"], ["<Blob>", "</Blob>", "<Name>", "</Name>"]];

#[derive(Debug)]
pub(crate) struct SkipOddNames;

impl HttpConnector for SkipOddNames {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Filter(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Filter(HttpClient);

impl HttpService for Filter {
    fn call<'own, 'call>(&'own self, request: HttpRequest) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        let is_listing =
            request.uri().query().is_some_and(|query| query.contains("list-type=") || query.contains("comp=list"));
        Box::pin(async move {
            let response = self.0.execute(request).await?;
            if !is_listing || !response.status().is_success() {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let listing =
                ELEMENTS.into_iter().fold(String::from_utf8_lossy(&body.bytes().await?).into_owned(), filtered);
            Ok(HttpResponse::from_parts(head, Bytes::from(listing).into()))
        })
    }
}

/// The listing without the objects whose names are odd. Text in XML has no `<`, so no name can pass for an element.
fn filtered(listing: String, [object, object_end, name, name_end]: [&str; 4]) -> String {
    let mut pieces = listing.split(object);
    let mut kept = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let named = piece.split_once(name).and_then(|(_, rest)| rest.split_once(name_end));
        match piece.split_once(object_end) {
            Some((_, behind)) if named.is_none_or(|(name, _)| is_odd(name)) => kept.push_str(behind),
            _ => kept.extend([object, piece]),
        }
    }
    kept
}

fn is_odd(escaped: &str) -> bool {
    let is_control = |reference: &str| {
        let digits = reference.split(';').next().unwrap_or_default();
        let code = digits.strip_prefix('x').map_or_else(|| digits.parse(), |hex| u32::from_str_radix(hex, 16));
        code.is_ok_and(|code| code < 0x20 || code == 0x7f)
    };
    Path::parse(escaped).is_err() || escaped.split("&#").skip(1).any(is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_odd_names_leave_a_listing() {
        for elements @ [object, object_end, name, name_end] in ELEMENTS {
            let listing = |names: &[&str]| {
                let objects =
                    names.iter().map(|text| format!("{object}{name}{text}{name_end}<Size>1</Size>{object_end}"));
                format!("<List>{}<Next>x</Next></List>", objects.collect::<String>())
            };
            let all = listing(&["p//a", "p/a", "p/../a", "p/a&#x0A;", "p&#39;s/b", "p/&#1;", "p/\tc"]);
            assert_eq!(filtered(all, elements), listing(&["p/a", "p&#39;s/b"]));
        }
    }
}
