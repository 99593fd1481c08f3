//! Amazon S3, and stores with its interface.

use std::path::PathBuf;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::HeaderValue;
use http::header::{HeaderMap, IF_NONE_MATCH};
use md5::{Digest as _, Md5};
use object_store::ClientOptions;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};

use super::{CONNECT_MAX, Client, Clients, Writer, build, no_retry, value};
use crate::connection::{Http, Tls};
use crate::credentials::{Checked, Container, Renewed};
use crate::error::credentials;
use crate::limits::Limits;
use crate::service::Service;
use crate::variables::{Setting, Variables, check_url};

/// Forbids asking the host for credentials.
const METADATA_DISABLED: &str = "AWS_EC2_METADATA_DISABLED";
/// The URL at which the host gives credentials.
const METADATA_ENDPOINT: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
/// The prefixes of the regions outside of `amazonaws.com`, and their domains.
const DOMAINS: [(&str, &str); 2] = [("cn-", "amazonaws.com.cn"), ("eusc-", "amazonaws.eu")];

pub(super) fn clients(bucket: &str, variables: &Variables) -> Result<Clients, String> {
    let settings = settings(bucket, variables)?;
    let has = |key| value(&settings, key).is_some();
    if has(Key::VirtualHostedStyleRequest) || has(Key::S3Express) {
        check_url(&format!("https://{bucket}.example"))
            .map_err(|_| "the name of the bucket is no host name")?;
    }
    let tls = match variables.get("AWS_CA_BUNDLE")? {
        Some(path) => {
            Tls::of_file(path.as_ref()).map_err(|reason| format!("AWS_CA_BUNDLE {path}: {reason}"))?
        }
        None => Tls::default(),
    };
    let builder = |settings: &[Setting<Key>]| {
        let add = |builder: AmazonS3Builder, it: &Setting<Key>| builder.with_config(it.key, &it.value);
        // Some stores lack the request that deletes many objects.
        settings
            .iter()
            .fold(AmazonS3Builder::new(), add)
            .with_bucket_name(bucket)
            .with_disable_bulk_delete(true)
    };
    let service = Service::new(tls.clone());
    let first = build("s3", &settings, |settings| {
        builder(settings).with_http_connector(service.clone()).with_retry(no_retry()).build()
    })?;

    let has_keys = has(Key::AccessKeyId);
    let token_file = value(&settings, Key::WebIdentityTokenFile).filter(|_| has(Key::RoleArn) && !has_keys);
    let has_other = has_keys || token_file.is_some() || has(Key::ContainerCredentialsRelativeUri);
    let source = match value(&settings, Key::ContainerCredentialsFullUri).filter(|_| !has_other) {
        Some(url) => Renewed::provider(Container {
            service,
            url: url.to_owned(),
            token_file: value(&settings, Key::ContainerAuthorizationTokenFile).map(PathBuf::from),
            token: variables.get("AWS_CONTAINER_AUTHORIZATION_TOKEN")?.map(str::to_owned),
        }),
        None => Arc::clone(first.credentials()),
    };
    let usual = builder(&settings)
        .with_credentials(Arc::new(Checked { source, token_file: token_file.map(PathBuf::from) }))
        .with_http_connector(Http::new(tls, CONNECT_MAX))
        .with_retry(no_retry());
    let key = customer_key(variables)?;
    let with_checksums = Some(writer(usual.clone().with_checksum_algorithm(Checksum::SHA256), key.clone())?);
    let usual = writer(usual, if has(Key::Checksum) { key } else { HeaderMap::new() })?;
    let endpoint = value(&settings, Key::S3Endpoint).or(value(&settings, Key::Endpoint));
    Ok(Clients { usual, with_checksums, limits: Limits::of_s3(endpoint), sas: None })
}

/// The settings for the builder, with the endpoints that Amazon's own tools would choose. Unlike there,
/// `AWS_ENDPOINT_URL` does not apply to STS: released setups use it for S3 alone.
fn settings(bucket: &str, variables: &Variables) -> Result<Vec<Setting<Key>>, String> {
    let given = variables.settings("AWS_", |key| !matches!(key, Key::Client(_)))?;
    let has = |key| value(&given, key).is_some();
    let is_on = |key| value(&given, key).is_some_and(is_true);
    let has_source = has(Key::AccessKeyId)
        || has(Key::WebIdentityTokenFile) && has(Key::RoleArn)
        || has(Key::ContainerCredentialsRelativeUri)
        || has(Key::ContainerCredentialsFullUri)
        || is_on(Key::SkipSignature);
    if !has_source && variables.get(METADATA_DISABLED)?.is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        return Err(format!(
            "there are no credentials, and {METADATA_DISABLED} is true: {}",
            credentials("s3")
        ));
    }

    // A later setting replaces an earlier one.
    let mut settings = Vec::new();
    let mut add =
        |variable: &str, key, value| settings.push(Setting { variable: variable.to_owned(), key, value });
    if let Some(region) = value(&given, Key::Region).or(value(&given, Key::DefaultRegion))
        && let Some((_, domain)) = DOMAINS.iter().find(|(prefix, _)| region.starts_with(prefix))
    {
        add("AWS_REGION", Key::StsEndpoint, format!("https://sts.{region}.{domain}"));
        if !is_on(Key::S3Express) {
            let host = if is_on(Key::VirtualHostedStyleRequest) { &format!("{bucket}.s3") } else { "s3" };
            add("AWS_REGION", Key::Endpoint, format!("https://{host}.{region}.{domain}"));
        }
    }
    if let Some(url) = variables.get(METADATA_ENDPOINT)? {
        add(METADATA_ENDPOINT, Key::MetadataEndpoint, url.trim_end_matches('/').to_owned());
    }
    settings.extend(given);
    // A virtual-hosted endpoint keeps a final slash. It is part of the names of the objects that were saved with it.
    Ok(settings)
}

/// Returns true for the words that the builder takes for true.
fn is_true(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].iter().any(|word| value.eq_ignore_ascii_case(word))
}

/// The headers for SSE-C, if it is used. S3 needs them to complete an upload with checksums, but the crate omits them there.
fn customer_key(variables: &Variables) -> Result<HeaderMap, String> {
    const KEY: &str = "AWS_SSE_CUSTOMER_KEY_BASE64";
    let mut headers = HeaderMap::new();
    if variables.get("AWS_SERVER_SIDE_ENCRYPTION")? == Some("sse-c")
        && let Some(key) = variables.get(KEY)?
    {
        let bytes = BASE64_STANDARD.decode(key).map_err(|_| format!("{KEY} must be in base64"))?;
        let digest = BASE64_STANDARD.encode(Md5::digest(bytes));
        for (name, text) in [
            ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
            ("x-amz-server-side-encryption-customer-key", key),
            ("x-amz-server-side-encryption-customer-key-md5", &digest),
        ] {
            let mut value = HeaderValue::from_str(text).expect("base64 fits into a header");
            value.set_sensitive(true);
            headers.insert(name, value);
        }
    }
    Ok(headers)
}

/// `completion` has further headers for the request that completes a large object.
fn writer(builder: AmazonS3Builder, mut completion: HeaderMap) -> Result<Writer, String> {
    // The crate has no parameters for these headers, but adds its default headers to the request and its signature.
    let with = |headers: HeaderMap| -> Result<Arc<dyn Client>, String> {
        let builder = builder.clone().with_client_options(ClientOptions::new().with_default_headers(headers));
        Ok(Arc::new(builder.build().map_err(|error| error.to_string())?))
    };
    let client = with(HeaderMap::new())?;
    let completer = if completion.is_empty() { Arc::clone(&client) } else { with(completion.clone())? };
    completion.insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
    Ok(Writer { client, completer, if_new: Some(with(completion)?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_follow_the_variables() {
        let url = ("AWS_ENDPOINT_URL", "http://a");
        let china = ("AWS_REGION", "cn-north-1");
        let hosted = ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true");
        let europe = ("AWS_DEFAULT_REGION", "eusc-de-east-1");
        let metadata = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://m/");
        for (given, key, expected) in [
            (&[url][..], Key::StsEndpoint, None),
            (&[url, ("AWS_ENDPOINT_URL_STS", "http://b")], Key::StsEndpoint, Some("http://b")),
            (&[("AWS_ENDPOINT_URL_S3", "http://a")], Key::StsEndpoint, None),
            (&[china], Key::Endpoint, Some("https://s3.cn-north-1.amazonaws.com.cn")),
            (&[china], Key::StsEndpoint, Some("https://sts.cn-north-1.amazonaws.com.cn")),
            (&[china, hosted], Key::Endpoint, Some("https://b.s3.cn-north-1.amazonaws.com.cn")),
            (&[china, url], Key::Endpoint, Some("http://a")),
            (&[europe], Key::Endpoint, Some("https://s3.eusc-de-east-1.amazonaws.eu")),
            (&[europe, ("AWS_REGION", "eu-west-1")], Key::Endpoint, None),
            (&[metadata], Key::MetadataEndpoint, Some("http://m")),
            (&[metadata, ("AWS_METADATA_ENDPOINT", "http://n")], Key::MetadataEndpoint, Some("http://n")),
        ] {
            let settings = settings("b", &Variables::only(given)).unwrap();
            assert_eq!(value(&settings, key), expected, "{given:?}");
        }
    }

    #[test]
    fn without_the_service_of_the_host_another_source_is_needed() {
        let off = (METADATA_DISABLED, "True");
        let role = ("AWS_ROLE_ARN", "role");
        for (given, is_refused) in [
            (&[off][..], true),
            (&[off, role], true),
            (&[off, role, ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token")], false),
            (&[off, ("AWS_ACCESS_KEY_ID", "id")], false),
            (&[off, ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/a")], false),
            (&[off, ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://a")], false),
            (&[off, ("AWS_SKIP_SIGNATURE", "true")], false),
            (&[(METADATA_DISABLED, "false")], false),
        ] {
            assert_eq!(settings("b", &Variables::only(given)).is_err(), is_refused, "{given:?}");
        }
    }
}
