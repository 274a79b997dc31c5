//! Reads the parameters in a URL's query.

/// The values of a query's parameter. Percent-encoding is not undone: no value that anybody looks for needs it.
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
