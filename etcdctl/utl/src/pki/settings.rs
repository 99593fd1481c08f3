//! The file `etcd.env` of a host.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use datadir::url::Url;
use gocli::failure::Failure;

use super::certificates::{Address, in_file};
use crate::host::variables::{self, Variables};

pub(super) const FILE: &str = "etcd.env";
pub(super) const CLUSTER_STATE_TEXT: &str =
    "# etcd.service changes this when the member is ready.\nETCD_INITIAL_CLUSTER_STATE=new\n";

pub(super) const INITIAL_CLUSTER: &str = "ETCD_INITIAL_CLUSTER";
const STATE: &str = "ETCD_INITIAL_CLUSTER_STATE";
const PEER_URLS: &str = "ETCD_INITIAL_ADVERTISE_PEER_URLS";
const ANY_ADDRESS: &str = "0.0.0.0";
const LOOPBACK: &str = "127.0.0.1";

/// The settings of a host that does not exist. Its address is reserved for examples.
const USUAL: [(&str, &str); 17] = [
    ("ETCD_NAME", ""),
    ("ETCD_DATA_DIR", "/var/lib/etcd"),
    (INITIAL_CLUSTER, ""),
    (STATE, ""),
    ("ETCD_LISTEN_PEER_URLS", "https://192.0.2.1:2380"),
    (PEER_URLS, "https://192.0.2.1:2380"),
    ("ETCD_LISTEN_CLIENT_URLS", "https://192.0.2.1:2379,https://127.0.0.1:2379"),
    ("ETCD_ADVERTISE_CLIENT_URLS", "https://192.0.2.1:2379"),
    ("ETCD_LISTEN_METRICS_URLS", "http://127.0.0.1:2381"),
    ("ETCD_CERT_FILE", "/etc/etcd/server.crt"),
    ("ETCD_KEY_FILE", "/etc/etcd/server.key"),
    ("ETCD_TRUSTED_CA_FILE", "/etc/etcd/ca.crt"),
    ("ETCD_CLIENT_CERT_AUTH", "true"),
    ("ETCD_PEER_CERT_FILE", "/etc/etcd/peer.crt"),
    ("ETCD_PEER_KEY_FILE", "/etc/etcd/peer.key"),
    ("ETCD_PEER_TRUSTED_CA_FILE", "/etc/etcd/peer-ca.crt"),
    ("ETCD_PEER_CLIENT_CERT_AUTH", "true"),
];

/// The variables of a host.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    variables: Variables,
    /// The host of its peer URL.
    pub address: Address,
}

impl Settings {
    /// The settings of a new cluster's host, without `--initial-cluster`. Its state has a file of its own.
    pub fn new(name: &str, address: &Address) -> Self {
        let variables = Vec::from(USUAL.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let usual = Self { variables, address: Address::Ip(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1))) };
        let mut new = usual.for_host(name, address);
        new.variables.retain(|(variable, _)| variable != STATE);
        new
    }

    /// Reads the file in a host's folder.
    pub fn read(folder: &Path) -> Result<Self, Failure> {
        let path = folder.join(FILE);
        let variables = variables::read(&path).map_err(Failure::general)?;
        let urls = variables.iter().find(|(name, _)| name == PEER_URLS);
        let url = urls.and_then(|(_, urls)| Url::parse(urls.split(',').next()?).ok());
        let address = url.and_then(|url| Address::parse(url.host()).ok());
        Ok(Self {
            address: address.ok_or_else(|| in_file(&path, format!("it has no valid {PEER_URLS}")))?,
            variables,
        })
    }

    /// The same settings for another host. They join a cluster, and found none.
    pub fn for_host(&self, name: &str, address: &Address) -> Self {
        let mut new = Self { variables: self.variables.clone(), address: address.clone() };
        new.variables.retain(|(variable, _)| variable != "ETCD_FORCE_NEW_CLUSTER");
        for (variable, urls) in
            new.variables.iter_mut().filter(|(it, _)| it.starts_with("ETCD_") && it.ends_with("_URLS"))
        {
            *urls = self.moved(urls, address, variable.starts_with("ETCD_LISTEN_"));
        }
        new.set("ETCD_NAME", name);
        new.set(INITIAL_CLUSTER, "");
        new.set(STATE, "existing");
        new
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.iter().find(|(known, _)| known == name).map(|(_, value)| &value[..])
    }

    pub fn set(&mut self, name: &str, value: &str) {
        variables::set(&mut self.variables, name, value.to_owned());
    }

    /// The host's part of `--initial-cluster`.
    pub fn entry(&self) -> String {
        let name = self.get("ETCD_NAME").unwrap_or_default();
        let urls = self.get(PEER_URLS).unwrap_or_default().split(',');
        Vec::from_iter(urls.map(|url| format!("{name}={url}"))).join(",")
    }

    /// The name of a variable in which the two differ.
    pub fn difference<'a>(&'a self, other: &'a Self) -> Option<&'a str> {
        let mut names = self.variables.iter().chain(&other.variables).map(|(name, _)| &name[..]);
        names.find(|name| self.get(name) != other.get(name))
    }

    /// The names of the variables that the operator has added.
    pub fn added(&self) -> Vec<&str> {
        let names = self.variables.iter().map(|(name, _)| &name[..]);
        names.filter(|name| USUAL.iter().all(|(usual, _)| usual != name)).collect()
    }

    pub fn text(&self) -> String {
        variables::text(&self.variables)
    }

    /// Puts another address into the URLs that have this host's. A member cannot listen at a name, so it then listens everywhere.
    fn moved(&self, urls: &str, to: &Address, listens: bool) -> String {
        let host = match to {
            Address::Name(_) if listens => ANY_ADDRESS.to_owned(),
            _ => to.bracketed(),
        };
        let mut moved: Vec<String> = Vec::new();
        for text in urls.split(',') {
            let text = match Url::parse(text) {
                Ok(url) if Address::parse(url.host()).is_ok_and(|old| old == self.address) => {
                    url.as_str().replacen(url.address(), &format!("{host}:{}", url.port()), 1)
                }
                _ => text.to_owned(),
            };
            if !moved.contains(&text) && !moved.contains(&text.replace(LOOPBACK, ANY_ADDRESS)) {
                moved.push(text);
            }
        }
        moved.join(",")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_server_accepts_the_settings_for_each_kind_of_address() {
        for (address, listens, advertises) in [
            ("10.0.0.1", "https://10.0.0.1:2379,https://127.0.0.1:2379", "https://10.0.0.1:2379"),
            ("127.0.0.1", "https://127.0.0.1:2379", "https://127.0.0.1:2379"),
            ("[fd00::1]", "https://[fd00::1]:2379,https://127.0.0.1:2379", "https://[fd00::1]:2379"),
            ("N1.example", "https://0.0.0.0:2379", "https://n1.example:2379"),
        ] {
            let mut settings = Settings::new("n1", &Address::parse(address).unwrap());
            settings.set(INITIAL_CLUSTER, &settings.entry());
            assert_eq!(settings.get("ETCD_LISTEN_CLIENT_URLS"), Some(listens));
            let config = config::load(&[], &BTreeMap::from_iter(settings.variables)).unwrap();
            assert_eq!(config.client_urls(), [advertises]);
        }
    }
}
