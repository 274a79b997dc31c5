//! Prepares a storage's listings for `object_store`.
//!
//! The library fails a whole listing if one name has `//`, `..` or a control character. Any other user of the bucket can create
//! such a name, and none of them is ours. The library also drops an object's tier, although an archive tier makes the object
//! unreadable.

use object_store::path::Path;

/// The elements of an object and of its name: at S3 and Google, and at Azure.
const ELEMENTS: [[&str; 4]; 2] =
    [["<Contents>", "</Contents>", "<Key>", "</Key>"], ["<Blob>", "</Blob>", "<Name>", "</Name>"]];

/// The elements of the tiers from which an object cannot be read at once.
const ARCHIVES: [&str; 3] = ["<StorageClass>GLACIER<", "<StorageClass>DEEP_ARCHIVE<", "<AccessTier>Archive<"];

/// Whether a request with this query asks for a listing.
pub(crate) fn is_listing_query(query: &str) -> bool {
    query.contains("list-type=") || query.contains("comp=list")
}

/// Removes invalid names from a listing. An archived object gets another ETag, so that the uploader reads it again at once.
pub(crate) fn sanitize(listing: String) -> String {
    ELEMENTS.into_iter().fold(listing, filtered)
}

/// Filters one provider's elements. Text in XML has no `<`, so no name can be mistaken for an element.
fn filtered(listing: String, [object, object_end, name, name_end]: [&str; 4]) -> String {
    let mut parts = listing.split(object);
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for element in parts {
        let named = element.split_once(name).and_then(|(_, rest)| rest.split_once(name_end));
        match element.split_once(object_end) {
            Some((_, behind)) if named.is_none_or(|(name, _)| is_invalid_name(name)) => kept.push_str(behind),
            _ if ARCHIVES.iter().any(|archive| element.contains(archive)) => {
                kept.extend([
                    object,
                    &element.replacen("<ETag>", "<ETag>archived ", 1).replacen("<Etag>", "<Etag>archived ", 1),
                ]);
            }
            _ => kept.extend([object, element]),
        }
    }
    kept
}

fn is_invalid_name(escaped: &str) -> bool {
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
    fn an_archived_object_gets_another_tag() {
        let listing = |tag, tier| {
            format!("<Contents><Key>a</Key><ETag>{tag}</ETag><StorageClass>{tier}</StorageClass></Contents>")
        };
        assert_eq!(sanitize(listing("1", "GLACIER")), listing("archived 1", "GLACIER"));
        assert_eq!(sanitize(listing("1", "GLACIER_IR")), listing("1", "GLACIER_IR"));
    }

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
