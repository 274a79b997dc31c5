//! Documents of the v2 API about users, roles and members, damaged from seeds: no panic, and what is taken is written so that
//! it is read as the same again. `docs/testing.md` says more.

use super::members::read_urls;
use crate::fuzz_mutate::Mutator;
use quorate_api_core::v2_accounts::documents::{Role, User};
use quorate_go_compat::urls::parse as parse_url;

const ROLES: [&str; 3] = [
    r#"{"role":"r\u003c\ud83d\ude00","permissions":{"kv":{"read":["/a/*","","/b"],"write":null}}}"#,
    r#"{"ROLE":"r","grant":{"kv":{"read":["/c"],"write":["/*"]}},"revoke":{"kv":{"read":["/b"]}},"x":[{"y":1e9}]}"#,
    r#"{"role":"r","grant":{},"revoke":null} {"role":"s"}"#,
];
const USERS: [&str; 3] = [
    r#"{"user":"u","password":"p\"\\\n","roles":["root","a","b"]}"#,
    r#"{"user":"u","grant":["c",null],"revoke":["a"],"roles":[]}"#,
    r#"{"User":"u","PASSWORD":"","roles":null}"#,
];
const MEMBERS: [&str; 2] = [
    r#"{"peerURLs":["http://127.0.0.1:2380"," https://[::1]:1 "],"name":"m"}"#,
    "{\n\"PeerURLs\" : [null,\"unix://a\"]\n}",
];

/// Damage to one of these texts.
fn damaged(seed: u64, texts: &[&str]) -> Vec<u8> {
    let mut mutator = Mutator::new(seed);
    let one = texts[mutator.random.below(texts.len() as u64) as usize];
    let other = texts[mutator.random.below(texts.len() as u64) as usize];
    mutator.mutate(one.as_bytes(), other.as_bytes())
}

#[test]
fn roles_are_refused_or_read_as_they_are_written() {
    let known = Role::read(ROLES[0].as_bytes()).expect("a role");
    let mut taken = 0;
    for seed in 0..20_000 {
        let Ok(role) = Role::read(&damaged(seed, &ROLES)) else { continue };
        taken += 1;
        let written = role.text().into_bytes();
        assert_eq!(Role::read(&written).as_ref(), Ok(&role), "seed {seed}");
        drop(known.merged(&Role { name: known.name.clone(), ..role.clone() }));
        role.allows(b"/a/b", false, true);
    }
    assert!((1_000..19_000).contains(&taken), "{taken} taken");
}

#[test]
fn users_are_refused_or_read_as_they_are_written() {
    let known = User::read(USERS[0].as_bytes()).expect("a user");
    let mut taken = 0;
    for seed in 0..20_000 {
        let Ok(mut user) = User::read(&damaged(seed, &USERS)) else { continue };
        taken += 1;
        // Of these, an empty list is left out.
        for list in [&mut user.grant, &mut user.revoke] {
            list.take_if(|entries| entries.is_empty());
        }
        let written = user.text(true).into_bytes();
        assert_eq!(User::read(&written).as_ref(), Ok(&user), "seed {seed}");
        drop(known.merged(&User { name: known.name.clone(), ..user }, None));
    }
    assert!((1_000..19_000).contains(&taken), "{taken} taken");
}

#[test]
fn lists_of_urls_are_refused_in_words_or_read() {
    let mut taken = 0;
    for seed in 0..20_000 {
        match read_urls(&damaged(seed, &MEMBERS)) {
            Ok(urls) => {
                taken += 1;
                assert!(!urls.is_empty(), "seed {seed}");
                urls.iter().for_each(|url| drop(parse_url(url)));
            }
            Err(text) => assert!(!text.is_empty(), "seed {seed}"),
        }
    }
    assert!((500..19_000).contains(&taken), "{taken} taken");
}
