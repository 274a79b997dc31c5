//! Renders a Jinja template with the keys of one revision.
//!
//! Jinja was made for pages, and makes the best of a missing or unfit value. A configuration needs the right value or
//! an error, so `filters` and `operators` put the rules of `values` in front of the engine's own.

mod filters;
mod operators;
mod values;
pub(crate) mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Enumerator, Kwargs, Object, ObjectExt, Serde, Value, ValueKind};
use minijinja::{AutoEscape, Environment, Error, UndefinedBehavior, context, escape_formatter};
use quorate_dns::instance::{Instance, is_tag, label};

use super::Keys;
use values::{ensure_usable, invalid, text_or_binary, with_json_literals};
pub(super) use worker::{check, render};

/// The map `keys`.
#[derive(Debug)]
struct KeyMap {
    values: BTreeMap<String, Value>,
    /// The engine names only the expression of a missing value, which does not tell the key in `keys[name]`.
    last_missing: Mutex<String>,
}

impl Object for KeyMap {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let key = with_json_literals(key).to_string();
        let value = self.values.get(&key).cloned();
        if value.is_none() {
            *self.last_missing.lock().unwrap_or_else(PoisonError::into_inner) = key;
        }
        value
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        self.mapped_rev_enumerator(|map| Box::new(map.values.keys().map(|key| Value::from(key.as_str()))))
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.values.len())
    }
}

fn check_text(name: &str, source: &str) -> Result<(), String> {
    environment().template_from_named_str(name, source).map(drop).map_err(|error| error.to_string())
}

fn render_text(name: &str, source: &str, prefix: &str, keys: &Keys<'_>) -> Result<String, String> {
    check_text(name, source)?;
    let entry = |name: &[u8], value: &[u8]| {
        let name = String::from_utf8_lossy(name).into_owned();
        let value = text_or_binary(&name, value);
        (name, value)
    };
    let values = keys.iter().map(|(key, value)| entry(key, value)).collect();
    let keys = Arc::new(KeyMap { values, last_missing: Mutex::default() });
    let env = std::env::vars_os().map(|(name, value)| entry(name.as_encoded_bytes(), value.as_encoded_bytes()));
    let variables = context! { keys => Value::from_dyn_object(keys.clone()), env => Value::from_pairs(env) };

    let mut environment = environment();
    let (all, key_prefix) = (keys.clone(), prefix.to_owned());
    environment.add_function("instances", move |service: &str, options: Kwargs| {
        instances(&all.values, &key_prefix, service, &wanted_tags(&options)?)
    });

    operators::render(environment, name, source, variables).map_err(|error| {
        let missing = keys.last_missing.lock().unwrap_or_else(PoisonError::into_inner);
        match may_be_missing_key(&error) && !missing.is_empty() {
            true => format!("{error}; there is no key {:?}", format!("{prefix}{missing}")),
            false => error.to_string(),
        }
    })
}

/// Returns whether an error is about an undefined value that may come from `keys`. The engine describes the expression
/// only in the error's text.
fn may_be_missing_key(error: &Error) -> bool {
    let may_be_key = |detail: &str| detail.contains("`keys") || detail.contains("[...]") || !detail.contains('`');
    error.to_string().contains("undefined") && error.detail().is_none_or(may_be_key)
}

fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
    environment.set_syntax(syntax.expect("the default delimiters are valid"));
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    // This makes an error name the value that is missing.
    environment.set_debug(true);

    environment.set_formatter(|out, state, value| {
        ensure_usable(state, value)?;
        escape_formatter(out, state, &with_json_literals(value))
    });

    filters::add(&mut environment);
    environment.add_function("fail", |reason: String| Err::<Value, _>(invalid(reason)));
    environment
}

/// Reads the argument `tag`, which is a text or a list of texts. Commas separate tags, as in `discover --tag`.
fn wanted_tags(options: &Kwargs) -> Result<Vec<String>, Error> {
    let tags: Vec<Value> = match options.has("tag").then(|| options.get::<Value>("tag")).transpose()? {
        Some(list) if matches!(list.kind(), ValueKind::Seq | ValueKind::Iterable) => list.try_iter()?.collect(),
        tag => tag.into_iter().collect(),
    };
    options.assert_all_used()?;

    let mut wanted = Vec::new();
    for tag in &tags {
        let text = tag.as_str().ok_or_else(|| invalid(format!("a tag must be a text, not {}", tag.kind())))?;
        wanted.extend(text.split(',').map(|tag| tag.trim().to_owned()));
    }

    // No instance can have such a tag, so the service would silently lose all its instances.
    if !wanted.iter().all(|tag| is_tag(tag)) {
        return Err(invalid("a tag needs 1 to 253 letters, digits or any of -_.:/="));
    }
    Ok(wanted)
}

/// Returns the instances of a service in the order of their keys. Their names and addresses hold only letters that are
/// safe in any configuration, since other programs chose them.
fn instances(
    keys: &BTreeMap<String, Value>,
    prefix: &str,
    service: &str,
    wanted_tags: &[String],
) -> Result<Value, Error> {
    let service_prefix = format!("{}/", service.trim_end_matches('/'));
    let Some(service_prefix) = service_prefix.strip_prefix(prefix) else {
        let reason =
            format!("instances({service:?}) is not below the prefix {prefix:?}; give the service's whole name");
        return Err(invalid(reason));
    };

    let mut names = BTreeSet::new();
    let below = keys
        .range(service_prefix.to_owned()..)
        .map_while(|(key, value)| Some((key.strip_prefix(service_prefix)?, value)));

    let described = below.filter(|(name, _)| !name.is_empty()).filter_map(|(name, value)| {
        let Instance { host, port, metadata, tags, .. } = Instance::parse(value.as_str()?.as_bytes()).ok()?;
        let host = host?.to_string();
        let address = if port == 0 { host.clone() } else { quorate_dns::authority(&host, port) };

        // Different keys can make the same label, and most configurations want a name once.
        let mut name = label(name.as_bytes());
        while !names.insert(name.clone()) {
            name.push('_');
        }
        let is_wanted = wanted_tags.iter().all(|tag| tags.contains(tag));
        is_wanted.then(|| context! { name, address, host, port, tags, metadata => Value::from(Serde(metadata)) })
    });
    Ok(described.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(source: &str) -> Result<String, String> {
        let keys: [(&[u8], &[u8]); 10] = [
            (b"debug", b"false"),
            (b"nine", b"9"),
            (b"ten", b"10\n"),
            (b"binary", b"\xff"),
            (b"db", br#"{"pool": 5, "note": "<a>"}"#),
            (b"web/B\n1", br#"{"Addr":"[fd00::1]:80","Metadata":{"zone":"b"},"Tags":["v2","canary"]}"#),
            (b"web/a", br#"{"host":"10.0.0.1","port":81}"#),
            (b"web/evil", br#"{"Addr":"a:1\n  bind :22"}"#),
            (b"web2/C", br#"{"Addr":"10.0.0.4:80"}"#),
            (b"web2/c", br#"{"Addr":"10.0.0.3:80"}"#),
        ];
        render_text("page.html", source, "app/", &keys)
    }

    #[test]
    fn a_template_has_keys_and_instances() {
        for (source, expected) in [
            ("{{ (keys.db | fromjson).pool }} {{ (keys['db'] | fromjson).note }}\n", "5 <a>\n"),
            ("{{ keys.none | default('d') }}{% if keys.none %}!{% endif %}", "d"),
            (
                "{% for it in instances('app/web') %}{{ it.name }}={{ it.address }} {% endfor %}",
                "b-1=[fd00::1]:80 a=10.0.0.1:81 ",
            ),
            ("{{ instances('app/web/')[0].metadata.zone }}", "b"),
            (
                "{{ instances('app/web', tag='v2') | map(attribute='tags') | map('join', '+') | join(',') }}",
                "v2+canary",
            ),
            ("{{ instances('app/web', tag=['v2', 'other']) | length }}", "0"),
            ("{{ instances('app/web', tag='v2,canary')[0].name }}", "b-1"),
            ("{{ instances('app/web', tag='v2, other') | length }}", "0"),
            ("{{ keys.binary | b64encode }} {{ 'w6Q=\n' | b64decode }}", "/w== ä"),
            ("{{ [keys.none, keys.nine] | select | first }}", "9"),
            ("{{ instances('app/none') | length }}", "0"),
            ("{{ instances('app/web') | map(attribute='host') | join(',') }}", "fd00::1,10.0.0.1"),
            ("{{ instances('app/web2') | map(attribute='name') | list | tojson }}", r#"["c", "c_"]"#),
            ("{{ 'true' | fromjson }} {{ 'null' | fromjson }}{{ 'x' if keys.none }}", "true null"),
        ] {
            assert_eq!(rendered(source).as_deref(), Ok(expected), "{source}");
        }
    }

    #[test]
    fn a_text_counts_as_the_number_or_truth_that_it_spells() {
        for (expression, expected) in [
            ("keys.debug | bool", "false"),
            ("['No', 'off', '0', '', 'TRUE', 'yes', 1] | map('bool') | select | list | length", "3"),
            ("keys.debug == false and keys.debug is false", "true"),
            ("'9' > 10 or 10 <= ('9') or '9' == 9.5", "false"),
            ("keys.nine > 10", "false"),
            ("keys.nine == 9 and keys.nine != 'x' and keys.debug != 9", "true"),
            ("keys.nine < keys.ten", "true"),
            ("'1.10' == '1.1'", "false"),
            ("1 < keys.nine < 10", "true"),
            ("keys.nine in [8, 9] and 9 in [keys.nine] and keys.nine not in [1]", "true"),
            ("keys.nine is odd and keys.nine is divisibleby 3 and keys.nine is lt 10", "true"),
            ("['9', '11'] | select('gt', 10) | join", "11"),
            ("[keys.nine, 10] | max", "10"),
            ("['10', '9'] | min", "9"),
            ("['10', '9', '011'] | sort | join(' ')", "9 10 011"),
            ("[{'n': '9'}, {'n': '10'}] | sort(attribute='n', reverse=true) | map(attribute='n') | join(' ')", "10 9"),
            ("['b', 'a'] | sort | join ~ '-' * 2 + keys.debug[1:3]", "ab--al"),
            ("keys.nine + '.' + keys.nine", "9.9"),
            ("keys.nine | int * 2", "18"),
            ("keys.nine + '000'", "9000"),
            ("[['10', 'a'], ['9', 'b']] | sort | map('last') | join", "ba"),
            ("[{'z': 'b'}, {}] | map(attribute='z') | sort | reverse | select | join", "b"),
            ("'0' * (keys.nine | int - 7)", "00"),
            ("'10,9,80,' | split(',') | max", "80"),
            (
                "[{'w': '10', 'n': 'a'}, {'n': 'b'}, {'w': '9', 'n': 'c'}] | sort(attribute='w,n') | map(attribute='n') | join",
                "bca",
            ),
            ("[{'w': '10'}, {}] | selectattr('w', 'ge', 9) | list | length", "1"),
        ] {
            let in_macro = format!("{{% macro m() %}}{{{{ {expression} }}}}{{% endmacro %}}{{{{ m() }}}}");
            assert_eq!(rendered(&in_macro).as_deref(), Ok(expected), "{expression}");
        }
    }

    #[test]
    fn the_keys_are_a_map_in_their_order() {
        let source = "{{ keys | length }} {{ keys | first }} {{ keys | list | last }}";
        assert_eq!(rendered(source).as_deref(), Ok("10 binary web2/c"));
    }

    #[test]
    fn truth_and_null_are_written_as_in_json() {
        for (expression, expected) in [
            ("'debug=' ~ (keys.debug | bool) ~ none", "debug=falsenull"),
            ("'debug=' ~ false", "debug=false"),
            ("true ~ none", "truenull"),
            ("[true, none, 1] | join(',')", "true,null,1"),
            ("[{'on': false}] | join(',', attribute='on')", "false"),
            ("[false] | map('string') | first | length", "5"),
            ("'%s %s' | format(false, none)", "false null"),
            ("'%(on)s' | format(on=true)", "true"),
            ("'%d' | format(true)", "1"),
            ("'%s %d' | format(true, true)", "true 1"),
            ("'on=X' | replace('X', true)", "on=true"),
            ("false | trim ~ none | e ~ true | indent(1, false)", "falsenulltrue"),
            ("[true, [none]]", "[true, [null]]"),
            ("{'a': false}", "{'a': false}"),
            ("false | b64encode | b64decode", "false"),
            ("[true, none, 'True'] | tojson", r#"[true, null, "True"]"#),
            ("[true, true] | sum", "2"),
        ] {
            assert_eq!(rendered(&format!("{{{{ {expression} }}}}")).as_deref(), Ok(expected), "{expression}");
        }
    }

    #[test]
    fn an_error_names_the_missing_key() {
        for expression in [
            "X",
            "X[:7]",
            "'abc'[:X]",
            "([X] + ['b']) | join(',')",
            "'a' ~ [X]",
            "[X, 1] | sum",
            "[X, 1] | max",
            "X > 1",
            "X | b64encode",
            "X | fromjson",
            "X is odd",
            "instances('app/web', tag=X)",
        ] {
            for key in ["keys.nine9", "keys['nine' ~ keys.nine]"] {
                let error = rendered(&format!("\n{{{{ {} }}}}", expression.replace('X', key))).expect_err(expression);
                assert!(error.contains("app/nine9") && error.contains("page.html:2"), "{expression}: {error}");
            }
        }
    }

    #[test]
    fn a_missing_value_is_an_error() {
        for (source, expected) in [
            ("{{ keys.none }}", "undefined value"),
            ("{{ 'a' ~ keys.none }}", "undefined value"),
            ("{{ keys.none | tojson }}", "undefined value"),
            ("{{ {'a': [keys.none]} | tojson(indent=2) }}", "undefined value"),
            ("{{ [keys.db, keys.none] | join(',') }}", "undefined value"),
            ("{{ keys.none | indent(2) }}", "undefined value"),
            ("{{ keys.none | bool }}", "undefined value"),
            ("{{ keys.none | e }}", "undefined value"),
            ("{{ [keys.none] }}", "undefined value"),
            ("{{ keys.binary }}", "not UTF-8"),
            ("{% for key, value in keys | items %}{{ value }}{% endfor %}", "not UTF-8"),
            ("{{ keys.binary | upper }}", "not UTF-8"),
            ("{{ keys.db | bool }}", "neither true nor false"),
            ("{{ keys.debug > 1 }}", "cannot be compared"),
            ("{{ keys.nine * 2 }}", "| int"),
            ("{{ keys.nine + keys.ten }}", "| int"),
            ("{{ instances('web') }}", "is not below the prefix"),
            ("{{ instances('app/web', tag='v2 canary') }}", "a tag needs"),
            ("{{ instances('app/web', tag='') }}", "a tag needs"),
            ("{{ 'x' | fromjson }}", "fromjson"),
            ("{{ fail('no server') }}", "no server"),
        ] {
            let error = rendered(source).expect_err(source);
            assert!(error.contains(expected) && error.contains("page.html:1"), "{source}: {error}");
        }
    }
}
