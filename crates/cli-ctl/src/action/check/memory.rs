//! Reads a server's resident memory from its metrics.
//!
//! `check datascale` reports how this figure grows.

use std::sync::Arc;
use std::time::Duration;

use crate::client::{metric, metrics_page};
use crate::settings::Settings;

const METRIC: &str = "process_resident_memory_bytes";
/// The timeout for fetching `/metrics`.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the resident memory of the server at an endpoint.
///
/// # Errors
/// The metric cannot be fetched or parsed. The text is for the user.
pub(super) async fn resident_bytes(settings: &Arc<Settings>, endpoint: &str) -> Result<f64, String> {
    let page = metrics_page(settings, endpoint, TIMEOUT).await;
    value(&page.map_err(|reason| format!("fetch error: {reason}"))?)
}

/// Finds the metric on a page.
fn value(page: &str) -> Result<f64, String> {
    let text = metric(page, METRIC).ok_or_else(|| format!("could not find: {METRIC}"))?;
    match text.parse::<f64>() {
        Ok(bytes) if bytes > 0.0 => Ok(bytes),
        _ => Err(format!("parse error: {text}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metric_is_found() {
        let page = "# TYPE process_resident_memory_bytes gauge\nprocess_resident_memory_bytes 2.5e+07\nx 1\n";
        assert_eq!(value(page), Ok(2.5e7));
        assert_eq!(value("x 1\n"), Err("could not find: process_resident_memory_bytes".to_owned()));
        assert!(value("process_resident_memory_bytes nothing\n").is_err());
    }
}
