//! Reads the parameters in a URL's query.

/// Returns all values of the parameter `name`. They are not percent-decoded, because callers expect only plain words
/// and numbers.
pub fn parameters<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    query.split('&').filter_map(move |pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (key == name).then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_may_repeat() {
        assert_eq!(parameters("exclude=a&verbose&exclude=b", "exclude").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(parameters("exclude=a&verbose", "verbose").collect::<Vec<_>>(), [""]);
        assert_eq!(parameters("", "verbose").count(), 0);
    }
}
