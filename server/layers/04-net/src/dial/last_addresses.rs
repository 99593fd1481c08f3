//! Remembers the address from which each peer has last called, for the time in which DNS still has its old one.
//!
//! A new pod has a new address, and CoreDNS caches the old one for 30 seconds. Two pods that restart within that time could not
//! reach each other. So a member also tries the peer's last address, and keeps it over a restart.
//!
//! Behind NAT, calls come from another host's address. So the address of a peer is used only if its name has once led to the
//! address of its calls.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use base::threads;
use parking_lot::Mutex;

/// The file in the folder `member`. It is only a hint.
const FILE: &str = "peer-addresses";

/// The addresses, by host name. Clones share them.
#[derive(Clone, Default)]
pub struct LastAddresses {
    hosts: Arc<Mutex<BTreeMap<String, Host>>>,
    /// The folder of the file. The lock orders the writes.
    folder: Arc<Mutex<Option<PathBuf>>>,
}

#[derive(Clone, Copy, Default)]
struct Host {
    /// The address of this member's last connection to it.
    dialed: Option<IpAddr>,
    /// The address of its last call.
    caller: Option<IpAddr>,
    /// True: both have once been equal.
    is_direct: bool,
}

impl Host {
    fn usable(self) -> Option<IpAddr> {
        self.caller.filter(|_| self.is_direct)
    }
}

impl LastAddresses {
    /// Reads the addresses from this folder, and stores later ones there.
    pub fn keep_in(&self, folder: PathBuf) {
        let stored = std::fs::read(folder.join(FILE)).ok();
        let stored: Option<BTreeMap<String, IpAddr>> =
            stored.and_then(|text| serde_json::from_slice(&text).ok());
        for (name, address) in stored.unwrap_or_default() {
            self.hosts.lock().insert(name, Host { dialed: None, caller: Some(address), is_direct: true });
        }
        *self.folder.lock() = Some(folder);
    }

    /// The address to try after those from DNS.
    pub fn of(&self, host: &str) -> Option<IpAddr> {
        self.hosts.lock().get(host)?.usable()
    }

    /// The address of this member's last connection to the host.
    pub fn last_dialed(&self, host: &str) -> Option<IpAddr> {
        self.hosts.lock().get(host)?.dialed
    }

    /// This member has connected to the host at this address.
    pub fn dialed(&self, host: &str, address: IpAddr) {
        self.change(host, |known| known.dialed = Some(address.to_canonical()));
    }

    /// The peer on this host has called from this address.
    pub fn called(&self, host: &str, address: IpAddr) {
        self.change(host, |known| known.caller = Some(address.to_canonical()));
    }

    /// Another member has answered for this host, so the address may have a new owner. Returns true if it was in use.
    pub fn forget(&self, host: &str) -> bool {
        let was_usable = self.of(host).is_some();
        self.change(host, |known| known.caller = None);
        was_usable
    }

    fn change(&self, host: &str, change: impl FnOnce(&mut Host)) {
        if host.is_empty() || host.parse::<IpAddr>().is_ok() {
            return;
        }
        let mut hosts = self.hosts.lock();
        let known = hosts.entry(host.to_owned()).or_default();
        let before = known.usable();
        change(known);
        known.is_direct |= known.caller.is_some() && known.caller == known.dialed;
        if known.usable() != before {
            drop(hosts);
            let this = self.clone();
            threads::spawn_or_run("peer-addresses", move || this.store());
        }
    }

    fn store(&self) {
        let Some(folder) = &*self.folder.lock() else { return };
        let usable = |(name, host): (&String, &Host)| Some((name.clone(), host.usable()?));
        let usable: BTreeMap<String, IpAddr> = self.hosts.lock().iter().filter_map(usable).collect();
        let text = serde_json::to_string(&usable).expect("the keys are strings");
        if let Err(error) = datadir::write(folder, FILE, text) {
            tracing::debug!(error = format!("{error:#}"), "cannot store the addresses of the peers");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_outlasts_a_restart_unless_the_calls_come_through_nat() {
        let dir = tempfile::tempdir().unwrap();
        let addresses = LastAddresses::default();
        let address = |last: u8| IpAddr::from([10, 0, 0, last]);
        addresses.keep_in(dir.path().to_owned());
        for (host, caller) in [("direct", 1), ("behind-nat", 9)] {
            addresses.dialed(host, address(1));
            addresses.called(host, address(caller));
            addresses.called(host, address(2));
        }
        addresses.store();
        let restarted = LastAddresses::default();
        restarted.keep_in(dir.path().to_owned());
        assert_eq!(["direct", "behind-nat"].map(|host| restarted.of(host)), [Some(address(2)), None]);
        assert_eq!([restarted.forget("direct"), restarted.forget("direct")], [true, false]);
    }
}
