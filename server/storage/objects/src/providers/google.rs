//! Google Cloud Storage.

use std::sync::Arc;

use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Key};
use serde_json::Value;

use super::federation::ExternalAccount;
use super::{CONNECT_MAX, Clients, build, no_retry, trim_endpoints, value};
use crate::connection::{Http, Tls};
use crate::credentials::{Checked, Renewed};
use crate::limits::Limits;
use crate::service::Service;
use crate::variables::{Setting, Variables, check_url};

/// The file of `gcloud auth application-default login`, below the home directory.
const DEFAULT_FILE: &str = ".config/gcloud/application_default_credentials.json";

pub(super) fn clients(bucket: &str, variables: &Variables) -> Result<Clients, String> {
    let mut settings = variables.settings("SERVICE_ACCOUNT", |key| *key == Key::ServiceAccount)?;
    settings.extend(variables.settings("GOOGLE_", |key| !matches!(key, Key::Client(_)))?);
    // The crate reads these itself, also empty ones.
    for name in ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"] {
        variables.get(name)?;
        if variables.is_empty(name) {
            return Err(format!("{name} is empty: unset it"));
        }
    }
    let service = Service::new(Tls::default());
    let builder = |settings: &[Setting<Key>]| {
        let add =
            |builder: GoogleCloudStorageBuilder, it: &Setting<Key>| builder.with_config(it.key, &it.value);
        settings.iter().fold(GoogleCloudStorageBuilder::new(), add).with_bucket_name(bucket)
    };
    let (name, file) = key_file(&settings, variables).unwrap_or_default();
    if let Some(url) = file["gcs_base_url"].as_str() {
        check_url(url).map_err(|reason| format!("gcs_base_url in {name} {reason}"))?;
        // A later setting replaces an earlier one.
        settings.insert(0, Setting { variable: name.clone(), key: Key::BaseUrl, value: url.to_owned() });
    }
    trim_endpoints(&mut settings, &[Key::BaseUrl]);
    let source = if file["type"] == "external_account" && value(&settings, Key::BearerToken).is_none() {
        let account = ExternalAccount::new(&file, service).map_err(|reason| format!("{name}: {reason}"))?;
        settings.retain(|setting| !matches!(setting.key, Key::ServiceAccount | Key::ServiceAccountKey));
        Renewed::provider(account)
    } else {
        let first = build("gs", &settings, |settings| {
            builder(settings).with_http_connector(service.clone()).with_retry(no_retry()).build()
        })?;
        Arc::clone(first.credentials())
    };
    let client = builder(&settings)
        .with_credentials(Arc::new(Checked { source, token_file: None }))
        .with_http_connector(Http::new(Tls::default(), CONNECT_MAX))
        .with_retry(no_retry());
    Ok(Clients::of(client.build().map_err(|error| error.to_string())?, Limits::GOOGLE))
}

/// The name and the content of the file with the credentials. `None`: there is none, or the builder reports its fault.
fn key_file(settings: &[Setting<Key>], variables: &Variables) -> Option<(String, Value)> {
    let find = |key| settings.iter().rfind(|setting| setting.key == key);
    let read = |path: &str| std::fs::read_to_string(path).ok();
    let (name, text) = if let Some(setting) = find(Key::ServiceAccountKey) {
        (setting.variable.clone(), setting.value.clone())
    } else if let Some(setting) = find(Key::ServiceAccount).or(find(Key::ApplicationCredentials)) {
        (format!("{} {}", setting.variable, setting.value), read(&setting.value)?)
    } else {
        let path = format!("{}/{DEFAULT_FILE}", variables.get("HOME").ok()??);
        (path.clone(), read(&path)?)
    };
    Some((name, serde_json::from_str(&text).ok()?))
}
