//! Azure Blob Storage.

use std::sync::Arc;

use chrono::{DateTime, NaiveDateTime, Utc};
use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

use super::{CONNECT_MAX, Clients, build, no_retry, trim_endpoints, value};
use crate::connection::{Http, Tls};
use crate::credentials::Checked;
use crate::limits::Limits;
use crate::service::Service;
use crate::variables::{Setting, Variables, check};

const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";

/// The variables of Azure's own tools that the builder does not know.
const USUAL: [(&str, Key); 4] = [
    ("AZURE_STORAGE_ACCOUNT", Key::AccountName),
    ("AZURE_STORAGE_KEY", Key::AccessKey),
    ("AZURE_STORAGE_SERVICE_ENDPOINT", Key::Endpoint),
    ("IDENTITY_ENDPOINT", Key::MsiEndpoint),
];

/// The builder would prefer these credentials to a shared access signature.
const RIVALS: [Key; 5] =
    [Key::AccessKey, Key::ClientId, Key::CredentialType, Key::FabricSessionToken, Key::Token];

/// A shared access signature.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sas {
    /// `None`: a policy of the container has the time.
    expiry: Option<DateTime<Utc>>,
}

impl Sas {
    /// Returns true if the signature has expired, by the clock of this host.
    pub(crate) fn has_expired(self) -> bool {
        self.expiry.is_some_and(|expiry| expiry < Utc::now())
    }

    /// The signature that the requests will have.
    fn of(settings: &[Setting<Key>]) -> Option<Self> {
        let query = value(settings, Key::SasKey)?.trim_start_matches('?');
        if settings.iter().any(|it| RIVALS.contains(&it.key)) {
            return None;
        }
        let expiry = url::form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "se");
        Some(Self { expiry: expiry.and_then(|(_, time)| parse_time(&time)) })
    }
}

/// Reads a time in UTC. It may lack the seconds, or have only a date.
fn parse_time(text: &str) -> Option<DateTime<Utc>> {
    let text = if text.contains('T') { text.to_owned() } else { format!("{text}T00:00Z") };
    let parse = |form| NaiveDateTime::parse_from_str(&text, form).ok();
    let time = parse("%Y-%m-%dT%H:%M:%S%.fZ").or_else(|| parse("%Y-%m-%dT%H:%MZ"))?;
    Some(time.and_utc())
}

pub(super) fn clients(container: &str, variables: &Variables) -> Result<Clients, String> {
    let settings = settings(variables)?;
    // The crate reads these two itself.
    variables.get("IDENTITY_HEADER")?;
    variables.get("AZURITE_BLOB_STORAGE_URL")?;
    let builder = |settings: &[Setting<Key>]| {
        let add = |builder: MicrosoftAzureBuilder, it: &Setting<Key>| builder.with_config(it.key, &it.value);
        settings.iter().fold(MicrosoftAzureBuilder::new(), add).with_container_name(container)
    };
    let first = build("az", &settings, |settings| {
        builder(settings).with_http_connector(Service::new(Tls::default())).with_retry(no_retry()).build()
    })?;
    let client = builder(&settings)
        .with_credentials(Arc::new(Checked { source: Arc::clone(first.credentials()), token_file: None }))
        .with_http_connector(Http::new(Tls::default(), CONNECT_MAX))
        .with_retry(no_retry());
    let client = client.build().map_err(|error| error.to_string())?;
    Ok(Clients { sas: Sas::of(&settings), ..Clients::of(client, Limits::AZURE) })
}

/// The settings for the builder. A later one replaces an earlier one.
///
/// The connection string comes last, as in `az`. The exception is `AZURE_STORAGE_ACCOUNT_NAME`, which `az` does not read:
/// a string that was set for another program must not move the snapshots out of this account.
fn settings(variables: &Variables) -> Result<Vec<Setting<Key>>, String> {
    let mut settings = Vec::new();
    for (variable, key) in USUAL {
        let setting = |value: &str| Setting { variable: variable.to_owned(), key, value: value.to_owned() };
        settings.extend(variables.get(variable)?.map(setting));
    }
    settings.extend(variables.settings("AZURE_", |key| !matches!(key, Key::Client(_)))?);
    let string = variables.get(CONNECTION_STRING)?.map_or(Ok(Vec::new()), connection_string)?;
    match variables.get("AZURE_STORAGE_ACCOUNT_NAME")? {
        Some(account) if value(&string, Key::AccountName).is_some_and(|other| other != account) => {}
        Some(_) => settings = [string, settings].concat(),
        None => {
            if string.iter().any(|it| matches!(it.key, Key::AccessKey | Key::SasKey)) {
                settings.retain(|it| !RIVALS.contains(&it.key));
            }
            settings.extend(string);
        }
    }
    if value(&settings, Key::AccountName).is_none()
        && value(&settings, Key::SasKey).is_some()
        && let Some(account) = value(&settings, Key::Endpoint).and_then(in_endpoint)
        && check("AZURE_ACCOUNT_NAME", account).is_ok()
    {
        let variable = "the endpoint".to_owned();
        let value = account.to_owned();
        settings.push(Setting { variable, key: Key::AccountName, value });
    }
    trim_endpoints(&mut settings, &[Key::Endpoint]);
    Ok(settings)
}

/// The account in the URL of an endpoint. With a shared access signature, no other setting needs to name it.
fn in_endpoint(url: &str) -> Option<&str> {
    url.split_once("://")?.1.split(['.', ':', '/']).next()
}

/// The settings in a text such as `AccountName=a;AccountKey=…;EndpointSuffix=core.windows.net`.
fn connection_string(text: &str) -> Result<Vec<Setting<Key>>, String> {
    let parts =
        text.split(';').filter(|part| !part.trim().is_empty()).map(|part| part.trim().split_once('='));
    let parts: Option<Vec<(&str, &str)>> = parts.collect();
    let parts = parts.ok_or(format!("{CONNECTION_STRING} must have the form Name=value;Name=value"))?;
    let part = |name: &str| parts.iter().find(|part| part.0.eq_ignore_ascii_case(name)).map(|part| part.1);
    let protocol = part("DefaultEndpointsProtocol");
    let suffix = part("EndpointSuffix");
    let composed = part("AccountName")
        .zip(suffix)
        .map(|(account, suffix)| format!("{}://{account}.blob.{suffix}", protocol.unwrap_or("https")));
    let account = part("AccountName").or_else(|| in_endpoint(part("BlobEndpoint")?));
    let mut settings = Vec::new();
    for (name, key, rules, value) in [
        ("BlobEndpoint", Key::Endpoint, "AZURE_ENDPOINT", part("BlobEndpoint").or(composed.as_deref())),
        ("AccountName", Key::AccountName, "AZURE_ACCOUNT_NAME", account),
        ("AccountKey", Key::AccessKey, "", part("AccountKey")),
        ("SharedAccessSignature", Key::SasKey, "", part("SharedAccessSignature")),
        ("UseDevelopmentStorage", Key::UseEmulator, "", part("UseDevelopmentStorage")),
    ] {
        let Some(value) = value else { continue };
        let variable = format!("{name} in {CONNECTION_STRING}");
        check(rules, value).map_err(|reason| format!("{variable} {reason}"))?;
        settings.push(Setting { variable, key, value: value.to_owned() });
    }
    Ok(settings)
}
