//! Turns a URL and credentials into a client.

use std::{sync::Arc, time::Duration};

use object_store::{
    ClientConfigKey, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum},
    local::LocalFileSystem,
    path::Path,
};

use super::{credentials::KeyFile, location::Location};
use crate::archive::ArchiveAccess;

const EXPECTED: &str = "write s3://bucket/prefix or file:///absolute/directory";
const AMAZON: &str = ".amazonaws.com";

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
    let (client, s3): (Arc<dyn ObjectStore>, _) = match scheme {
        "file" if host.is_empty() && !path.as_ref().is_empty() => {
            (Arc::new(LocalFileSystem::new().with_fsync(true)), None)
        }
        "s3" if is_bucket => {
            // `reqwest` uses the process's provider. This fails if the program has already chosen one.
            #[allow(deprecated, reason = "the alternative is aws-lc")]
            let _ = rustls::crypto::ring::default_provider().install_default();
            let builder = configure(AmazonS3Builder::from_env(), access)?.with_bucket_name(host);
            let client = builder.clone().build().map_err(|error| format!("cannot use {url}: {error}"))?;
            (Arc::new(client), Some(Arc::new(builder)))
        }
        "gs" => {
            let how = "pass --archive-endpoint https://storage.googleapis.com and an HMAC key";
            return Err(format!("{url} is supported through its S3 interface: {how}, and {EXPECTED}"));
        }
        _ => return Err(format!("{url} is not a supported URL; {EXPECTED}")),
    };
    let url = url.trim_end_matches('/').into();
    Ok(Location { client, path, url, s3, retry_for: Duration::ZERO, platform: None })
}

/// Whether the service is in this DNS domain.
pub(super) fn is_at(s3: &AmazonS3Builder, domain: &str) -> bool {
    let url = endpoint(s3).and_then(|endpoint| reqwest::Url::parse(&endpoint).ok());
    url.as_ref().map_or(Some(AMAZON), |url| url.host_str()).is_some_and(|host| host.ends_with(domain))
}

fn endpoint(s3: &AmazonS3Builder) -> Option<String> {
    s3.get_config_value(&Key::S3Endpoint).or_else(|| s3.get_config_value(&Key::Endpoint))
}

fn configure(mut s3: AmazonS3Builder, access: &ArchiveAccess) -> Result<AmazonS3Builder, String> {
    for (key, value) in [
        (Key::S3Endpoint, &access.endpoint),
        (Key::Region, &access.region),
        (Key::AccessKeyId, &access.access_key_id),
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
    let open = |file| KeyFile::open(file, get(Key::AccessKeyId), get(Key::Token));
    let key_file = access.secret_key_file.as_deref().map(open).transpose()?;
    if let Some(endpoint) = endpoint(&s3) {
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
        if key_file.is_none() && !sources.iter().any(|keys| keys.iter().all(|key| get(*key).is_some())) {
            return Err(format!(
                "there are no credentials for {endpoint}; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
                 --archive-access-key-id and --archive-secret-key-file"
            ));
        }
        s3 = s3.with_allow_http(endpoint.starts_with("http://"));
    }
    if let Some(file) = key_file {
        s3 = s3.with_credentials(Arc::new(file));
    }
    // Object Lock requires a checksum. Some other services reject one.
    if is_at(&s3, AMAZON) && s3.get_config_value(&Key::Checksum).is_none() {
        s3 = s3.with_checksum_algorithm(Checksum::SHA256);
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

    /// No client is built.
    #[test]
    fn only_amazon_gets_checksums_by_default() {
        for (endpoint, is_sent) in [
            (None, true),
            (Some("https://s3.eu-west-1.amazonaws.com"), true),
            (Some("http://127.0.0.1:1"), false),
        ] {
            let endpoint = endpoint.map(Into::into);
            let access_key_id = Some("test".into());
            let access = ArchiveAccess { endpoint, access_key_id, ..ArchiveAccess::default() };
            let s3 = configure(AmazonS3Builder::new(), &access).unwrap();
            assert_eq!(s3.get_config_value(&Key::Checksum).is_some(), is_sent, "{access:?}");
        }
    }
}
