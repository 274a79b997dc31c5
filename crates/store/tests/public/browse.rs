//! Tests the listing with which the dashboard browses keys.

use crate::member::{Member, put};
use quorate_proto::quoratepb::BrowseRequest;
use quorate_proto::quoratepb::command::Operation;

#[test]
fn browsing_stays_within_its_range_and_goes_on_where_it_stopped() {
    let mut member = Member::new();
    for key in ["p/a", "p/d/", "p/d/1", "p/d/2/x", "p/e/1", "p/e/2", "q/d/1"] {
        member.apply(Operation::Put(put(key, 1))).unwrap();
    }

    let listed = |range_end: &'static str, contains: &'static str| {
        let (range_end, contains) = (range_end.into(), contains.into());
        let mut request =
            BrowseRequest { key: "p/".into(), range_end, depth: 2, limit: 1, contains, serializable: false };
        let mut names = Vec::new();
        while !request.key.is_empty() {
            let page = member.store.reader().browse(&request);
            names.extend(page.entries.iter().map(|entry| format!("{} {}", entry.name.escape_ascii(), entry.keys)));
            request.key = page.next;
        }
        names
    };
    assert_eq!(listed("p0", ""), ["p/a 0", "p/d/ 0", "p/d/ 2", "p/e/ 2"]);
    assert_eq!(listed("p/e/2", ""), ["p/a 0", "p/d/ 0", "p/d/ 2", "p/e/ 1"]);
    assert_eq!(listed("p0", "/1"), ["p/d/1 0", "p/e/1 0"]);
    assert!(listed("p0", "p").is_empty() && listed("", "").is_empty());
}
