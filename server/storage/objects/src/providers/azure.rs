//! Azure Blob Storage.

use std::sync::Arc;

use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

use super::{CONNECT_MAX, Clients, build, no_retry, value};
use crate::connection::{Http, Tls};
use crate::credentials::Checked;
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
    Ok(Clients::of(client.build().map_err(|error| error.to_string())?))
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
                // The builder would prefer these credentials.
                use Key::{AccessKey, ClientId, CredentialType, FabricSessionToken, Token};
                let rivals = [AccessKey, ClientId, CredentialType, FabricSessionToken, Token];
                settings.retain(|it| !rivals.contains(&it.key));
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
