//! Keeps secrets out of logs and error messages.
//!
//! No message names a secret on purpose. But errors quote the input that they refuse, and a mistake can put a secret into any
//! input. So the log and the standard error pass through [`redact`], which hides the passwords of all URLs, and the secrets in
//! this process's arguments, variables and configuration file.
//!
//! A secret is replaced together with the text beside it. Otherwise the password `root` would garble, and so reveal, itself.

use crate::quote;
use std::borrow::Cow;
use std::sync::{LazyLock, PoisonError, RwLock};

/// The text in the place of a secret.
pub const HIDDEN: &str = "(hidden)";

/// The name of a secret setting has one of these words at its end.
const SECRET_NAMES: [&str; 9] =
    ["password", "passwd", "token", "secret", "sig", "signature", "access_key", "secret_key", "account_key"];
/// These settings have such a name, and are no secrets.
const PUBLIC_NAMES: [&str; 3] = ["no-password", "auth-token", "etcd_auth_token"];
/// Lists and URLs are split at these characters, so an error may quote a password only in part.
const SEPARATORS: [char; 8] = [',', ' ', '/', '?', '#', '=', '@', ':'];
/// The most bytes of all phrases that are remembered.
const PHRASES_BYTES_MAX: usize = 64 << 10;

static KNOWN: LazyLock<RwLock<Phrases>> = LazyLock::new(|| {
    let mut phrases = Phrases::default();
    for argument in std::env::args_os().skip(1) {
        phrases.note(&argument.to_string_lossy());
    }
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().to_ascii_uppercase();
        if ["ETCD", "QUORATE", "PROXY", "ENDPOINT"].iter().any(|part| name.contains(part)) {
            phrases.note(&value.to_string_lossy());
        }
    }
    RwLock::new(phrases)
});

/// Returns a text without the secrets in it.
pub fn redact(text: &str) -> Cow<'_, str> {
    KNOWN.read().unwrap_or_else(PoisonError::into_inner).redact(text)
}

/// Makes [`redact`] hide the secrets of a configuration file.
pub fn note_file(text: &str) {
    let mut known = KNOWN.write().unwrap_or_else(PoisonError::into_inner);
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        known.note(line.trim_end_matches(['"', '\'', ',']));
    }
}

/// Returns the value of the setting `name` as it may be shown.
pub fn shown_value<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    match value.split_once(':') {
        _ if is_secret(name) && !value.is_empty() => HIDDEN.into(),
        Some((user, _)) if is_user(name) => format!("{user}:{HIDDEN}").into(),
        _ => value.into(),
    }
}

/// Returns the value of the setting `name` as it may be passed on to strangers.
pub fn shareable_value(name: &str, value: &str) -> String {
    // The path of a discovery URL is the token with which a member joins.
    if name == "discovery" { HIDDEN.to_owned() } else { shareable(&shown_value(name, value)) }
}

/// Returns a text as it may be passed on to strangers. Its URLs also lose their users, queries and fragments, since any of
/// these may be a token.
pub fn shareable(text: &str) -> String {
    let without_credentials = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        let (user, rest) =
            rest.rsplit_once('@').map_or((String::new(), rest), |(_, rest)| (format!("{HIDDEN}@"), rest));
        match rest.split_once(['?', '#']) {
            Some((address, query)) => {
                let end = &query[query.trim_end_matches(char::is_whitespace).len()..];
                format!("{scheme}://{user}{address}?{HIDDEN}{end}")
            }
            None => format!("{scheme}://{user}{rest}"),
        }
    };
    redact(text).split_inclusive(char::is_whitespace).map(without_credentials).collect()
}

/// Returns whether a stray word after the arguments `before` may be a secret that a space has cut off from its flag.
pub fn may_follow_as_secret(before: &[String]) -> bool {
    let is_credential = |word: &str| word.starts_with('-') && (is_secret(word) || is_user(word));
    match before {
        [.., last] if is_credential(last.split('=').next().unwrap_or_default()) => true,
        [.., flag, _] => is_credential(flag),
        _ => false,
    }
}

fn is_secret(name: &str) -> bool {
    let name = name.trim_start_matches('-').to_ascii_lowercase();
    SECRET_NAMES.iter().any(|end| name.ends_with(end)) && !PUBLIC_NAMES.contains(&name.as_str())
}

/// Returns whether a setting has the form `NAME:PASSWORD`.
fn is_user(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name == "-u" || name.ends_with("user") || name.ends_with("username")
}

/// Returns the password in a text that begins with `USER:PASSWORD@`.
fn password_in(authority: &str) -> Option<&str> {
    let (user, password) = authority.rsplit_once('@')?.0.split_once(':')?;
    let after_digits = password.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let is_port = after_digits.len() < password.len() && after_digits.starts_with(['/', '"', '\'', ' ']);
    (!user.contains(['/', '[', '"', ' ']) && !is_port && !password.is_empty()).then_some(password)
}

/// Texts that hold a secret, each with its replacement. The longest come first.
#[derive(Default)]
struct Phrases {
    replacements: Vec<(String, String)>,
    bytes: usize,
}

impl Phrases {
    fn note(&mut self, input: &str) {
        // The parameters of a URL are settings, too.
        for setting in std::iter::once(input).chain(input.split(['?', '&']).skip(1)) {
            self.note_setting(setting);
        }

        for password in input.split("://").skip(1).filter_map(password_in) {
            self.note_password(password);
            self.note_parts(password);
        }

        // An endpoint may lack its scheme.
        for password in input.split([',', ' ']).filter(|item| !item.contains("://")).filter_map(password_in) {
            self.note_password(password);
        }
    }

    /// Notes `NAME=SECRET`, also with a wrong separator.
    fn note_setting(&mut self, setting: &str) {
        let (name, rest) = setting.split_at(setting.find(['=', ':', ' ']).unwrap_or(setting.len()));
        let value = rest.trim_start_matches(['=', ':', ' ']);
        let start = setting[..setting.len() - value.len()].trim_start_matches('-');
        let shown = shown_value(name, value);
        if shown != value {
            // A parser may take the text before `=` for a flag's name, or the text before `: ` for a key.
            for value in ["=", ": "].into_iter().filter_map(|end| value.split(end).next()).chain([value]) {
                self.add(&format!("{start}{value}"), &format!("{start}{shown}"));
            }
        }

        // Other tools take `-pSECRET` and `-uNAME:SECRET`. No name of a flag has such characters.
        let flag = setting.split('=').next().unwrap_or_default();
        for start in ["-p", "-u"] {
            let is_name = |rest: &str| rest.chars().all(|letter| letter.is_ascii_lowercase() || letter == '-');
            if flag.strip_prefix(start).is_some_and(|rest| !is_name(rest)) {
                self.add(flag, &format!("{start}{HIDDEN}"));
            }
        }
    }

    fn note_password(&mut self, password: &str) {
        self.add(&format!(":{password}@"), &format!(":{HIDDEN}@"));
    }

    fn note_parts(&mut self, password: &str) {
        // A part that is very short or a number would match unrelated text.
        let is_distinct = |part: &&str| part.len() >= 3 && part.len() < password.len() && part.parse::<u16>().is_err();
        for part in password.split(SEPARATORS).filter(is_distinct) {
            self.add(part, HIDDEN);
        }
    }

    fn add(&mut self, phrase: &str, replacement: &str) {
        let quoted = quote(phrase.as_bytes());
        for phrase in [phrase, &quoted[1..quoted.len() - 1]] {
            let bytes = self.bytes + phrase.len() + replacement.len();
            let is_known = || self.replacements.iter().any(|(known, _)| known == phrase);
            if bytes <= PHRASES_BYTES_MAX && !replacement.contains(phrase) && !is_known() {
                let position = self.replacements.partition_point(|(known, _)| known.len() >= phrase.len());
                self.replacements.insert(position, (phrase.to_owned(), replacement.to_owned()));
                self.bytes = bytes;
            }
        }
    }

    fn redact<'a>(&self, text: &'a str) -> Cow<'a, str> {
        let mut text = Cow::Borrowed(text);
        for (phrase, replacement) in &self.replacements {
            if text.contains(phrase) {
                text = text.replace(phrase, replacement).into();
            }
        }
        if text.contains('@') { without_url_passwords(&text).into() } else { text }
    }
}

/// Hides the passwords of well-formed URLs, which may also come from other members.
fn without_url_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part.split(['/', ' ', '"', '\n']).next().unwrap_or_default();
        redacted += "://";
        match password_in(authority) {
            Some(password) => redacted += &part.replacen(&format!(":{password}@"), &format!(":{HIDDEN}@"), 1),
            None => redacted += part,
        }
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redacted(input: &str, message: &str) -> String {
        let mut phrases = Phrases::default();
        phrases.note(input);
        phrases.redact(message).into_owned()
    }

    #[test]
    fn a_shareable_url_has_no_credentials() {
        for (text, expected) in [
            ("to https://token@host/a failed", "to https://(hidden)@host/a failed"),
            ("s3://bucket/a?key=1&b=2\nnext", "s3://bucket/a?(hidden)\nnext"),
            ("m1=http://a:1,m2=http://b:2", "m1=http://a:1,m2=http://b:2"),
        ] {
            assert_eq!(shareable(text), expected);
        }
    }

    #[test]
    fn secrets_are_hidden_also_in_part() {
        for (input, message, expected) in [
            ("", "http://a:1,http://u:p@ss@b:2/c", "http://a:1,http://u:(hidden)@b:2/c"),
            ("--endpoints=http://u:one,two@b:2", "u:one, two@b:2", "u:(hidden), (hidden)@b:2"),
            ("s3://id:one/two@b", "port \":one\"", "port \":(hidden)\""),
            ("s3://b?region=x&sig=abc&a=b", "s3://b?region=x&sig=abc&a=b", "s3://b?region=x&sig=(hidden)&a=b"),
            ("---password=a\"b", "\"---password=a\\\"b\"", "\"---password=(hidden)\""),
            ("--initial-cluster-token YQ==", "-initial-cluster-token YQ", "-initial-cluster-token (hidden)"),
            ("--user root:root", "flag: --user root:root", "flag: --user root:(hidden)"),
            ("-pS3cret", "not defined: -pS3cret", "not defined: -p(hidden)"),
        ] {
            assert_eq!(redacted(input, message), expected);
        }
    }

    #[test]
    fn other_text_stays() {
        for text in
            ["http://a:1/b@c", "ssh://root@a:22", "--auth-token=jwt", "--user=root", "-peer-auto-tls", "--password="]
        {
            assert_eq!(redacted(text, text), text);
        }
        for input in ["--password=root", "http://root:root@a:1", "http://a:1 for the user b@c"] {
            assert_eq!(redacted(input, "root user does not exist"), "root user does not exist");
        }
    }
}
