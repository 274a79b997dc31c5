//! Builds the client of a cloud object store from a URL and the environment.

use crate::http_client::{CONNECT_TIMEOUT, Connector};
use crate::{Purpose, errors};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};
use quorate_backup::storage::StorageError;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// Returns the client of the bucket in `SCHEME://REST`, and the directory in that bucket. It sends no request yet.
pub(crate) fn open(scheme: &str, rest: &str, purpose: Purpose) -> Result<(Arc<dyn ObjectStore>, Path), StorageError> {
    let url = format!("{scheme}://{rest}");
    let (bucket, directory) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() {
        return Err(StorageError::MissingBucket { url });
    }
    if !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:$".contains(&byte)) {
        return Err(StorageError::InvalidBucket { url });
    }
    let root = Path::parse(directory.trim_matches('/')).map_err(|error| errors::refused("the URL", &error))?;

    // The HTTP client takes its algorithms from the process. An earlier caller has installed the same.
    let _ = quorate_net::tls::default_provider().install_default();
    let (max_retries, retry_timeout) = match purpose {
        Purpose::Upload | Purpose::Inspect => (2, Duration::from_secs(10)),
        Purpose::Read => (12, Duration::from_secs(180)),
    };
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(5), ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries, retry_timeout };

    let connector = Connector { stall: purpose.stall_timeout() };
    let built: object_store::Result<Arc<dyn ObjectStore>> = match scheme {
        "s3" | "s3a" => {
            let builder = amazon()?.with_bucket_name(bucket).with_retry(retry).with_client_options(options("AWS"));
            builder.with_http_connector(connector).build().map(|store| Arc::new(store) as _)
        }
        "gs" => {
            let builder = with_variables(
                GoogleCloudStorageBuilder::from_env(),
                "GOOGLE_",
                GoogleCloudStorageBuilder::with_config,
            );
            let builder = builder.with_bucket_name(bucket).with_retry(retry).with_client_options(options("GOOGLE"));
            // Batches go to Google's JSON API, and all other requests to its XML API. Proxies and emulators may have only that.
            let builder = builder.with_disable_bulk_delete(true);
            builder.with_http_connector(connector).build().map(|store| Arc::new(store) as _)
        }
        "az" | "azure" => {
            let builder =
                with_variables(MicrosoftAzureBuilder::from_env(), "AZURE_", MicrosoftAzureBuilder::with_config);
            let builder = builder.with_container_name(bucket).with_retry(retry).with_client_options(options("AZURE"));
            builder.with_http_connector(connector).build().map(|store| Arc::new(store) as _)
        }
        _ => return Err(StorageError::UnknownScheme { url }),
    };
    Ok((built.map_err(|error| errors::refused(&format!("{scheme}://{bucket}"), &error))?, root))
}

fn amazon() -> Result<AmazonS3Builder, StorageError> {
    let builder = with_variables(AmazonS3Builder::from_env(), "AWS_", AmazonS3Builder::with_config);
    let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint]
        .iter()
        .find_map(|key| builder.get_config_value(key));
    let has_scheme =
        |endpoint: &str| ["http://", "https://"].iter().any(|scheme| endpoint.to_lowercase().starts_with(scheme));
    if endpoint.as_deref().is_some_and(|endpoint| !has_scheme(endpoint)) {
        return Err(StorageError::EndpointWithoutScheme);
    }

    // Errors repeat the endpoint, and S3 takes no password there.
    if endpoint.as_deref().is_some_and(|endpoint| endpoint.contains('@')) {
        return Err(StorageError::EndpointWithCredentials);
    }

    // Object Lock needs a checksum. Some other storages refuse one, so there the operator asks for it.
    let is_amazon = endpoint.is_none_or(|endpoint| endpoint.contains(".amazonaws.com"));
    let is_chosen = builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_some();
    Ok(if is_amazon && !is_chosen { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder })
}

/// Sets each variable again without the white space around it. Secrets that were made from files often end in a newline.
fn with_variables<Builder, Key: FromStr>(
    builder: Builder,
    prefix: &str,
    set: fn(Builder, Key, String) -> Builder,
) -> Builder {
    let texts =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    texts.filter(|(name, _)| name.starts_with(prefix)).fold(builder, |builder, (name, value)| {
        match name.to_ascii_lowercase().parse() {
            Ok(key) => set(builder, key, value.trim().to_owned()),
            Err(_) => builder,
        }
    })
}

fn options(provider: &str) -> ClientOptions {
    let allows_http =
        std::env::var(format!("{provider}_ALLOW_HTTP")).is_ok_and(|value| ["true", "1"].contains(&value.trim()));
    ClientOptions::new().with_connect_timeout(CONNECT_TIMEOUT).with_allow_http(allows_http)
}
