//! Tests which values or which refusal each file gives.

use serde_json::{Value, json};

use super::*;

fn value(text: &str, dialect: Dialect) -> Value {
    read(text, dialect).expect(text).root.expect(text).value()
}

fn refusal(text: &str, dialect: Dialect) -> String {
    read(text, dialect).map(drop).expect_err(text).to_string()
}

#[test]
fn the_spelling_decides_the_type() {
    let text =
        "[~, True, 12, -0x10, 0o17, +1.5, 1e3, 010, 1_0, no, nan, 99999999999999999999, '1', !!str 1, !!int '1']";
    let expected =
        json!([null, true, 12, -16, 15, 1.5, 1e3, "010", "1_0", "no", "nan", "99999999999999999999", "1", "1", 1]);
    assert_eq!(value(text, Dialect::Etcd), expected);
}

/// The values are those with which etcd 3.7 starts.
#[test]
fn a_file_is_read_as_etcd_reads_it() {
    let shared = "a: &a {x: a, y: a}\nb: &b {<<: *a, x: b, z: b}\n";
    for (rest, key, expected) in [
        ("<<: *b", "y", "a"),
        ("!!merge <<: *b", "x", "b"),
        ("<<: [*a, *b]", "x", "a"),
        ("<<: *a\nx: own", "x", "own"),
        ("x: own\n<<: *a", "x", "a"),
        ("<<: *b\n<<: *a", "z", "b"),
        ("c: &x one\nd: &x two\ne: &y three\nx: *x", "x", "two"),
        ("x: \"a !!binary b\"", "x", "a !!binary b"),
        ("x: !!binary YQ==", "x", "a"),
        ("c: [d]# one\nx: \"a\"# two", "x", "a"),
        ("x: 'a\nb'", "x", "a b"),
        ("c:\n  d: [\n\te,\n\t\tf\n\t]\n<<: {\n\tx: a\n}", "x", "a"),
        ("x:\ta\t", "x", "a"),
        ("x: |\n  a", "x", "a"),
        ("# note\u{85}x: a", "x", "a"),
        ("x: a\n---\nx: [b", "x", "a"),
    ] {
        let text = format!("{shared}{rest}");
        assert_eq!(value(&text, Dialect::Etcd)[key], expected, "{rest}");
        assert!(read(&text, Dialect::Etcd).unwrap().repeats.is_empty(), "{rest}");
    }
    assert!(refusal("a: 1\nb: &c/d", Dialect::Etcd).starts_with("line 2: put a value that begins with &"));
}

#[test]
fn a_refusal_names_its_line_and_its_cause() {
    for (text, expected) in [
        ("```yaml\na: 1\n```\n", "line 1: a fence of Markdown"),
        ("a: 1\n```\n", "line 2: a fence of Markdown"),
        ("a: 1\n...\n", ""),
        (" a: 1\nb: 1\n", "line 2: it lies outside the keys above it"),
        ("{a: 1}\nb: 1\n", "line 2: "),
        ("a:\n  b: 1\n\tc: 1\n", "line 3: it is indented with a tab"),
        ("a:\n\tb: 1\n", "line 2: it is indented with a tab"),
        ("a:\u{a0}1\nb: 1\n", "line 1: it has a no-break space"),
        ("a: 1\nb:\u{a0}1\nc: 1\n", "line 2: it has a no-break space"),
        ("a: 1\n\u{a0}\nc: 1\n", "line 2: it has a no-break space"),
        ("a:\n\u{a0}\u{a0}b: 1\n", "line 2: it has a no-break space"),
        ("a:\n  b:\u{a0}1\n", "line 2: it has a no-break space"),
        ("a:\n  -\u{a0}b\n", "line 2: it has a no-break space"),
        ("a: 1\nb: c\u{200b}\n", "line 2: it has a no-break space or another invisible character (U+200B)"),
        ("a: 10\u{a0}km\nb: '\u{a0}'\n", ""),
        ("a: 1\r# it\u{92}s", "line 2: it has the control character U+0092"),
        ("a: 1\nb\n\n# more\nc: 1", "line 2: a key needs a colon"),
        ("a: 1\nb: \"c\nd: 1", "line 2: unclosed quote"),
        ("a: 1\nb: !env B", "line 2: the tag is unknown"),
        ("a: 1\ntoken: &Xy7\nb: 2", "line 2: put a value that begins with &"),
        ("a: 1\nhost: db \u{a0}# primary", "line 2: it has a no-break space"),
        ("\tname: m\ndata-dir: d", "line 1: it is indented with a tab"),
        ("a: 1\nb: {{ c }}", "line 2: a key must be a text"),
        ("a: 1\n<<: text", "line 2: << needs a map"),
        ("a: &a [*a]", "line 1: an alias is inside"),
        ("{a: 1,\n// the host\nhost: 1}", "line 2: YAML has no comments with //"),
        ("{a: 1,\nb: 2// seconds\n}", "line 2: YAML has no comments with //"),
        ("a: {b: 1, /*one, two*/ c: 1}", "line 1: YAML has no comments with //"),
        ("a: [\n  \"b\", //main\n]", "line 2: YAML has no comments with //"),
        ("a: [/**, /*, /*.js, /**/a, /a/*]", ""),
        ("a: [1, /** two */ 2]", "line 1: YAML has no comments with //"),
        ("a: 1\n/* moved */ b: 1", "line 2: YAML has no comments with //"),
        ("a: [http://b/c, text/*, /var/*.log, '/*']\n/*: d // e", ""),
        ("{a: 1,\nb:2}", "line 2: a key needs a space"),
    ] {
        for dialect in [Dialect::Standard, Dialect::Etcd] {
            let said = read(text, dialect).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(said.starts_with(expected) && said.is_empty() == expected.is_empty(), "{text:?}: {said}");
        }
    }
}

#[test]
fn a_text_in_quotes_stays_below_its_key() {
    for text in [
        "a:\n  b: 'x\n  c: y'",
        "a:\n- 'x\n- y'",
        "a:\n  - 'x\n  - y'",
        "a:\n- b: 'x\n  c: y'",
        "a:\n  b: &b ['x]\n  c: [y']",
    ] {
        assert!(refusal(text, Dialect::Standard).starts_with("line 2: a quote is not closed"), "{text:?}");
        assert!(read(&text.replace("'x\n", "'x\n\n ").replace("]\n", "]\n "), Dialect::Standard).is_ok(), "{text:?}");
    }
}

#[test]
fn nesting_and_aliases_are_bounded() {
    let chain = |aliases: usize, levels: usize| -> String {
        let level = |n: usize| format!("a{0}: &a{0} [{1}]\n", n + 1, format!("*a{n},").repeat(aliases));
        format!("a0: &a0 {}\n{}", "x".repeat(10_000), String::from_iter((0..levels).map(level)))
    };
    for dialect in [Dialect::Standard, Dialect::Etcd] {
        for text in [format!("a: {}", "[".repeat(100_000)), "- ".repeat(1_000), chain(1, 200)] {
            assert!(refusal(&text, dialect).contains("nested more than 64 deep"), "{}", refusal(&text, dialect));
        }
        assert!(read(&chain(1, 60), dialect).is_ok());
        assert!(refusal(&chain(2, 40), dialect).contains("more than 64 MiB"));
    }
    assert!(refusal(&"\n".repeat(4_000_001), Dialect::Standard).contains("more than 4 million lines"));
    assert!(refusal(&"- 'a'# b\n".repeat(200), Dialect::Etcd).starts_with("line 101: a comment needs a space"));
}

#[test]
fn a_written_value_is_read_back() {
    let texts =
        "|a|2|007|1e3|true|~|a: b|a #b|a:| a|it's|'|\"|- a|*|&a|!a|[a]|<<|---|// a|a\nb\n|\t|\x7f|\u{a0}|\u{2028}|é";
    for text in texts.split('|') {
        let map = json!({ text: text, "list": [text, 1.5, [], {"a": "b"}], "map": {"none": null, "empty": {}} });
        assert_eq!(value(&write("key", &map), Dialect::Etcd)["key"], map, "{text:?}");
    }
    let section = json!({"url": "https://[::1]:1", "on": true, "name": "2"});
    assert_eq!(write("a", &section), "a:\n  name: '2'\n  on: true\n  url: https://[::1]:1\n");
}
