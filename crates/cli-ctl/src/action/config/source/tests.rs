//! Tests which settings or which error message each source file gives.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::action::config::export::document;

fn read(bytes: impl AsRef<[u8]>) -> String {
    match parse(bytes.as_ref(), "", b"app/") {
        Ok(settings) => {
            Vec::from_iter(settings.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value)))).join(" ")
        }
        Err(ParseError { line, reason }) => format!("{line}: {reason}"),
    }
}

#[test]
fn a_file_gives_the_same_settings_however_it_was_saved() {
    for (text, expected) in [
        ("a: 010\nb: 1.10\nno: no\nc:\nd: ~\ne: 0x1F # hex\n", "a=010 b=1.10 c= d=~ e=0x1F no=no"),
        ("---\ndb:\n  hosts: [a, {n: ü}]\n  none: {}\n---\n", "db/hosts/0=a db/hosts/1/n=ü"),
        ("/db/host: a\nlog/: {level: 1}\nroutes: {/api: b}\n", "db/host=a log/level=1 routes//api=b"),
        ("b: !!binary /wA=\nt: |\n  one\n  two\n", r"b=\xff\x00 t=one\ntwo\n"),
        ("a: &a {x: 1, y: 1}\nb:\n  y: 2\n  <<: [*a, {x: 3, z: 3}]\n", "a/x=1 a/y=1 b/x=1 b/y=2 b/z=3"),
        ("{\"a\":\t[1.10, 1E400, null],\n\t\"b\": \"\\ud83d\\ude00\\/\"}\n", "a/0=1.10 a/1=1E400 a/2=null b=😀/"),
        (r#"[{"key":"app/a","flags":0,"value":"null"}, {"key":"app/d/","flags":0,"value":null}]"#, r"a=\x9e\xe9e d/="),
        (r#"[{"key":"apple/a","flags":0,"value":"MQ=="}]"#, "apple/a=1"),
        (r#"[{"key":"app/a","value":"ZGIx"}, {"Key":"app/b","Value":"/wA="}]"#, r"a=db1 b=\xff\x00"),
        (
            "web:\n  test: [\n    \"CMD\",\n  b\n  ]\n  env: {\n    a: 1\n  }\n",
            "web/env/a=1 web/test/0=CMD web/test/1=b",
        ),
        ("{host: 'db1', url: http://a/b, port: 5432,}\n", "host=db1 port=5432 url=http://a/b"),
        ("\"a\": ['/*', '//cdn'] # paths\nb: &b\nc: *b\nd: x // y\n", "a/0=/* a/1=//cdn b= c= d=x // y"),
        ("---\n{glob: /var/log/*.log, re: '\\d+', db:host: x}\n", r"db:host=x glob=/var/log/*.log re=\\d+"),
        ("{\n  a: text/*,\n  b: '//cdn/x'\n}\n", "a=text/* b=//cdn/x"),
        ("{\"a\"\n:\"x\u{7f}\",\"<<\":\t{\"b\":-1}}\n", r"<</b=-1 a=x\x7f"),
        ("a: \"one\n  b: two\"\nc:\n- 'x\n  - y'\n", "a=one b: two c/0=x - y"),
        ("a:\n- 'x\n y'\n", "a/0=x y"),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        for saved in [text, text.trim_end(), &windows, &text.replace('\n', "\r")] {
            assert_eq!(read(saved), expected, "{saved:?}");
        }
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(read(Vec::from_iter(windows.encode_utf16().flat_map(unit))), expected);
        }
    }
}

#[test]
fn a_bad_file_is_refused_with_its_line() {
    for (text, expected) in [
        ("", "1: the file is empty"),
        ("# nothing\n---\n", "1: the file is empty"),
        ("a: {}", "1: the file is empty"),
        ("[]", "1: the file is empty"),
        (r#"[{"key":"app/","flags":0,"value":""}]"#, "1: the file is empty"),
        ("{\n// the host\n\"host\": 1}", "2: YAML has no comments"),
        ("{\n  // the database\n  host: \"db1\",\n}", "2: YAML has no comments"),
        ("/* the port */ {port: 1}", "1: YAML has no comments"),
        ("/*port*/{port: 1}", "1: YAML has no comments"),
        ("// the port\n{\"port\": 1}", "1: YAML has no comments"),
        ("{\"a\": 1,\n}", "2: key must be a string"),
        ("[\n{\"key\": \"a\", \"flags\": 0, \"value\": \"\"},", "2: EOF"),
        ("{a: 1,\n// the host\nhost: 1}", "2: YAML has no comments"),
        ("{a: 1,\nb: 2// seconds\n}", "2: YAML has no comments"),
        ("---\n{a: [1 /* one */]}", "2: YAML has no comments"),
        ("{port:1}", "1: a key needs a space"),
        ("db: {\n  host: \"a\", /* main */\n  port: 1\n}", "2: YAML has no comments"),
        ("db: {a: 1, /*one, two*/ b: 1}", "1: YAML has no comments"),
        ("db: {\n  //port: [1],\n  b: 1\n}", "2: YAML has no comments"),
        ("hosts: [\n  \"a\", // main\n  \"b\"\n]", "2: YAML has no comments"),
        ("hosts: [\n  \"a\", //main\n]", "2: YAML has no comments"),
        ("a: \"one\nb: two\nc: 3\"", "1: a quote is not closed"),
        ("a:\n- b: 'one\n  c: two'", "2: a quote is not closed"),
        ("a:\n  - \"one\n  - two\"", "2: a quote is not closed"),
        ("a:\n- \"one\n- two\"", "2: a quote is not closed"),
        ("a: [\"one]\nb: [two\"]", "1: a quote is not closed"),
        (r#"[{"key":"app/a","value":"a+bc"}]"#, "1: a list at the top must have values in base64"),
        ("a: 1\n// note: b is old\n", "2: YAML has no comments"),
        ("- a\n", "1: a list at the top"),
        ("A=1\nB=2\n", "1: the file holds a single string"),
        ("a:\n  b: 1\na:\n  c: 1\n", "3: \"a\" is also set in line 1"),
        ("a/b: 1\na:\n  b: 2\n", "3: \"a/b\" is also set in line 1"),
        ("{\"a\": 1,\n\"a\": 2}", "2: \"a\" is also set in line 1"),
        ("{\"a\": 1,\n\"b\":", "2: EOF"),
        ("a: 1\n---\nb: 2\n", "3: a second document"),
        ("a:\n\tb: 1\n", "2: "),
        ("a:\n\u{a0}b: 1\n", "2: it has a no-break space"),
        ("a: 1\n\0b: 2\n", "2: it has the control character"),
        ("a: 1\nb: !vault x\n", "2: the tag"),
        ("a: {{ x }}\n", "1: a key must be a text"),
        ("a: &a [*a]\n", "1: an alias"),
        ("- key: a\n  value: true\n", "2: a list at the top"),
        ("- {key: app/a, flags: 0, value: ''}\n- {key: b, flags: 0, value: ''}", "2: some keys begin"),
        (&format!("a: {}{}", "[".repeat(99), "]".repeat(99)), "1: it is nested"),
    ] {
        assert!(read(text).starts_with(expected), "{text:?}: {}", read(text));
    }
    assert!(read(b"a: 1\nb: \xfc\n").starts_with("2: it is neither UTF-8"));
}

#[test]
fn a_file_that_is_named_json5_is_not_read_as_yaml() {
    let text = br"{a: 'one\ntwo'}";
    assert!(parse(text, "json5", b"").is_err_and(|parse_error| parse_error.reason.contains("JSON needs")));
    assert!(parse(text, "yaml", b"").is_ok());
}

#[test]
fn a_name_may_begin_as_a_comment_does() {
    assert!(read("//cdn/x: {a: 1}").ends_with("cdn/x/a=1"));
}

#[test]
fn aliases_cannot_fill_the_memory() {
    let doubling: String = (0..40).map(|level| format!("a{0}: &a{0} [*a{level}, *a{level}]\n", level + 1)).collect();
    assert!(read(format!("a0: &a0 {}\n{doubling}", "x".repeat(10_000))).contains("more than 64 MiB"));
}

/// A parser that keeps all tokens of a list in memory, beyond the reach of the budget, would report the later mistake.
#[test]
fn a_list_is_parsed_while_it_is_read() {
    let text = format!("a: [[!vault x, {}@]]", "1,".repeat(100_000));
    assert!(read(&text).starts_with("1: the tag"), "{}", read(&text));
}

#[test]
fn an_export_is_read_back_byte_for_byte() {
    let long = "x/".repeat(600);
    let pieces = "a|a|/|/|\n|\n| |\t|\r|\0|:|#|-|---|...|<<|~|'|\"|\\|0|1|no|é|😀|\x7f|\u{85}|\u{a0}|\u{2028}|\u{feff}";
    let pieces: Vec<&[u8]> = pieces.split('|').chain([&*long]).map(str::as_bytes).chain([&b"\xff"[..]]).collect();

    for seed in 0..600 {
        let format = ["yaml", "yaml", "json", "consul"][seed % 4];
        let choices = pieces.len() - usize::from(format != "yaml");
        let mut random = StdRng::seed_from_u64(seed as u64);
        let mut draw = || -> Vec<u8> {
            (0..random.random_range(0..6)).flat_map(|_| pieces[random.random_range(0..choices)]).copied().collect()
        };
        let settings: ConfigEntries = (0..12).map(|_| (draw(), draw().into())).collect();

        let text = document(&settings, b"app/", format).unwrap();
        assert_eq!(parse(text.as_bytes(), "", b"app/").expect(&text), settings, "seed {seed}:\n{text}");
    }
}
