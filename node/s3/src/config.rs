//! Configures the S3 client from a URL and the `AWS_*` variables.

use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};
use reqwest::Url;

use crate::failure::{SET_KEYS, root_cause};

/// Retries only bridge a brief failure. The caller decides how to survive an outage.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(50),
        max_backoff: Duration::from_secs(1),
        base: 3.0,
    },
    max_retries: 3,
    retry_timeout: Duration::from_secs(10),
};

/// Returns the bucket's name and the prefix. Errors omit the URL, which may contain a password.
pub fn parse_url(url: &str) -> Result<(&str, Path), String> {
    let rest = url.strip_prefix("s3://").unwrap_or_default();
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if !is_name(bucket) {
        return Err("the URL has no valid bucket name: write s3://BUCKET/PREFIX, and give the \
                    server in AWS_ENDPOINT_URL"
            .to_owned());
    }
    let prefix = Path::parse(prefix).map_err(|_| {
        format!("s3://{bucket}: invalid prefix; remove any //, . or .. and control characters")
    })?;
    Ok((bucket, prefix))
}

/// Creates a client without contacting any server.
pub fn client(bucket: &str) -> Result<AmazonS3, String> {
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let defaults = AmazonS3Builder::new()
        // `Bucket` limits the time without progress instead.
        .with_client_options(ClientOptions::new().with_timeout_disabled())
        // Objects carry their own checksums.
        .with_unsigned_payload(true)
        // Some servers lack bulk deletes, and Garage fails them for a missing object.
        .with_disable_bulk_delete(true)
        .with_retry(RETRIES);
    let mut builder = with_environment(defaults)?.with_bucket_name(bucket);
    let get = |key| builder.get_config_value(&key);
    if get(Key::Region).is_some_and(|region| !is_name(&region)) {
        return Err("AWS_REGION is invalid; give a name such as us-east-1".to_owned());
    }
    let has_keys = get(Key::AccessKeyId).is_some();
    if has_keys != get(Key::SecretAccessKey).is_some() {
        return Err(format!("incomplete credentials; {SET_KEYS}"));
    }
    if let Some(endpoint) = get(Key::S3Endpoint).or(get(Key::Endpoint)) {
        // The library would ask the cloud's metadata service, and use its token at this endpoint.
        if !has_keys {
            return Err(format!("no credentials for AWS_ENDPOINT_URL; {SET_KEYS}"));
        }
        if is_plain_http(&endpoint)? {
            let no_roots = Key::Client(ClientConfigKey::NoSystemCertificates);
            builder = builder.with_allow_http(true).with_config(no_roots, "true");
        }
    }
    builder.build().map_err(|error| match root_cause(&error) {
        why if why.contains("certificate") => {
            format!("{why}; install ca-certificates, or set SSL_CERT_FILE")
        }
        why => format!("{why}; check the AWS_* variables"),
    })
}

/// Unlike `AmazonS3Builder::from_env`, this treats an empty variable as unset, and ignores the
/// newline that often ends a secret.
fn with_environment(mut builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
    for (name, value) in std::env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        let value = value.trim();
        if name.starts_with("AWS_")
            && !value.is_empty()
            && let Ok(key) = name.to_ascii_lowercase().parse()
        {
            if value.contains(char::is_control) {
                return Err(format!("{name} contains a control character; remove it"));
            }
            builder = builder.with_config(key, value);
        }
    }
    Ok(builder)
}

fn is_plain_http(endpoint: &str) -> Result<bool, String> {
    let url = Url::parse(endpoint).ok().filter(|_| !endpoint.contains(['@', '?', '#', ' ']));
    match url.as_ref().map(Url::scheme) {
        Some("http") => Ok(true),
        Some("https") => Ok(false),
        _ => Err("AWS_ENDPOINT_URL is invalid; write https://HOST or http://HOST:PORT".to_owned()),
    }
}

fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}
