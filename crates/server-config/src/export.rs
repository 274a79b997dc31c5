//! Turns the flags, the variables or the file of a member into one configuration file with the same meaning, for `quorate adopt`.

use super::file::nested_key;
use super::flag_values::Note;
use super::parse::{FileReader, given_values};
use super::table::{Kind, find_setting};
use quorate_go_compat::{parse_bool, parse_int, parse_nanoseconds, parse_uint};
use serde_json::{Map, Value};

/// Returns the keys of that file under their current names, and notes about the settings that are left out.
pub fn export(
    arguments: &[String],
    environment: &[(String, String)],
    read: FileReader<'_>,
) -> Result<(Map<String, Value>, Vec<Note>), String> {
    let (values, mut notes) = given_values(arguments, environment, read)?;
    let mut keys = Map::new();
    for (name, text) in values {
        let flag = find_setting(name).expect("a setting of the table");
        if text.is_empty() {
            if !flag.default.is_empty() && flag.kind != Kind::Urls {
                notes.push(Note::warning("an empty value means the default in a file", format!("--{name}")));
            }
            continue;
        }

        let mut path = nested_key(name).unwrap_or(name).split('.');
        let top = keys.entry(path.next().unwrap_or(name)).or_insert(Value::Null);
        *path.fold(top, |section, key| &mut section[key]) = match flag.kind {
            Kind::Bool => parse_bool(&text)?.into(),
            Kind::Int => parse_int(&text, 0)?.into(),
            Kind::Uint | Kind::Uint32 => parse_uint(&text, 0)?.into(),
            Kind::Duration => parse_nanoseconds(&text)?.into(),
            Kind::Text | Kind::Urls | Kind::Choice(_) => text.into(),
        };
    }
    Ok((keys, notes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{FLAGS, Support};

    #[test]
    fn each_flag_keeps_its_value_in_the_file() {
        for flag in FLAGS.iter().filter(|flag| flag.support == Support::Served) {
            let text = match flag.kind {
                _ if flag.name == "feature-gates" => "InitialCorruptCheck=true",
                _ if flag.name == "cors" => "*",
                Kind::Bool => "true",
                Kind::Int | Kind::Uint | Kind::Uint32 => "7",
                Kind::Duration => "7ns",
                Kind::Urls => "http://127.0.0.1:1,http://127.0.0.1:2",
                Kind::Choice(choices) => choices[0],
                Kind::Text => "007",
            };
            let flags = ["--advertise-client-urls=http://127.0.0.1:1".to_owned(), format!("--{}={text}", flag.name)];
            let (keys, _) = export(&flags, &[], &|_| unreachable!()).unwrap();

            let read = |_: &str| {
                Ok(keys.iter().flat_map(|(key, value)| quorate_yaml::write(key, value).into_bytes()).collect())
            };
            let values = |words: &[String]| given_values(words, &[], &read).unwrap().0;
            assert_eq!(values(&["--config-file=a".to_owned()]), values(&flags));
        }
    }
}
