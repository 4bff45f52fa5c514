//! Turns a URL and credentials into a client.

use std::{sync::Arc, time::Duration};

use object_store::{
    ClientConfigKey, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Key},
    local::LocalFileSystem,
    path::Path,
};

use super::location::Location;
use crate::{archive::ArchiveAccess, net::Secret};

const EXPECTED: &str = "write s3://bucket/prefix or file:///absolute/directory";

pub(super) fn connect(url: &str, access: &ArchiveAccess) -> Result<Location, String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    if url.contains('?') || (scheme != "file" && url.contains('@')) {
        // Not repeated, since it may hold a secret.
        return Err(format!("an archive URL takes no credentials or parameters; {EXPECTED}"));
    }
    let path =
        Path::from_url_path(path).map_err(|error| format!("{url} is invalid ({error}); {EXPECTED}"))?;
    let is_bucket =
        !host.is_empty() && host.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it));
    let client: Arc<dyn ObjectStore> = match scheme {
        "file" if host.is_empty() && !path.as_ref().is_empty() => {
            Arc::new(LocalFileSystem::new().with_fsync(true))
        }
        "s3" if is_bucket => {
            // `reqwest` uses the process's provider. This fails if the program has already chosen one.
            #[allow(deprecated, reason = "the alternative is aws-lc")]
            let _ = rustls::crypto::ring::default_provider().install_default();
            let builder = configure(AmazonS3Builder::from_env(), access)?.with_bucket_name(host);
            Arc::new(builder.build().map_err(|error| format!("cannot use {url}: {error}"))?)
        }
        _ => return Err(format!("{url} is not a supported URL; {EXPECTED}")),
    };
    Ok(Location { client, path, url: url.trim_end_matches('/').into() })
}

fn configure(mut s3: AmazonS3Builder, access: &ArchiveAccess) -> Result<AmazonS3Builder, String> {
    let secret = access.secret_key_file.as_deref().map(Secret::from_file).transpose();
    let secret = secret.map_err(|error| format!("--archive-secret-key-file {error}"))?.map(|secret| secret.0);
    for (key, value) in [
        (Key::S3Endpoint, &access.endpoint),
        (Key::Region, &access.region),
        (Key::AccessKeyId, &access.access_key_id),
        (Key::SecretAccessKey, &secret),
    ] {
        s3 = value.iter().fold(s3, |s3, value| s3.with_config(key, value));
    }
    let get = |key| s3.get_config_value(&key);
    let mut in_headers = [Key::Region, Key::AccessKeyId, Key::Token].into_iter().filter_map(get);
    if in_headers.any(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err(
            "the region, access key ID and session token must not contain spaces or line breaks".into()
        );
    }
    if let Some(endpoint) = get(Key::S3Endpoint).or_else(|| get(Key::Endpoint)) {
        let url = reqwest::Url::parse(&endpoint).ok().filter(|_| endpoint.parse::<hyper::Uri>().is_ok());
        if endpoint.contains('@') || !url.is_some_and(|url| matches!(url.scheme(), "http" | "https")) {
            return Err("the S3 endpoint is invalid; write http://host:port or https://host".into());
        }
        // Otherwise the client would ask the EC2 metadata service, and send the instance's token to `endpoint`.
        let sources: [&[Key]; 5] = [
            &[Key::AccessKeyId],
            &[Key::WebIdentityTokenFile, Key::RoleArn],
            &[Key::ContainerCredentialsRelativeUri],
            &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
            &[Key::MetadataEndpoint],
        ];
        if !sources.iter().any(|keys| keys.iter().all(|key| get(*key).is_some())) {
            return Err(format!(
                "there are no credentials for {endpoint}; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
                 --archive-access-key-id and --archive-secret-key-file"
            ));
        }
        s3 = s3.with_allow_http(endpoint.starts_with("http://"));
    }
    // Both limits cover the whole download of a base. `Location` limits each step instead.
    let retry =
        RetryConfig { max_retries: 4, retry_timeout: Duration::from_hours(24), ..RetryConfig::default() };
    Ok(s3.with_retry(retry).with_config(Key::Client(ClientConfigKey::Timeout), "24h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_url_is_rejected_without_showing_its_secrets() {
        for url in
            ["", "/dir", "file://dir/a", "file:///", "file:///a/../b", "gs://b", "s3://", "s3://id:hunter2@b"]
        {
            let error = connect(url, &ArchiveAccess::default()).unwrap_err();
            assert!(error.ends_with(EXPECTED) && !error.contains("hunter2"), "{url}: {error}");
        }
    }

    /// No client is built.
    #[test]
    fn an_endpoint_must_be_valid_and_needs_explicit_credentials() {
        for (endpoint, why) in [("http://127.0.0.1:1", "no credentials"), ("127.0.0.1:1", "invalid")] {
            let access = ArchiveAccess { endpoint: Some(endpoint.into()), ..ArchiveAccess::default() };
            assert!(configure(AmazonS3Builder::new(), &access).unwrap_err().contains(why));
        }
    }
}
