//! A network namespace for each member.
//!
//! The names contain the id of the process that created them, so that a later
//! process finds and removes the namespaces of a killed one. The subnets come
//! from 198.18.0.0/15, the range for network benchmarks. A process claims a
//! subnet by creating the network device with its name.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context, Result, bail, ensure};
use tests::{Environments, Options};
use tun_rs::{DeviceBuilder, SyncDevice};

use super::{CLIENTS, Switch};

const SUBNETS: u16 = 512;
/// The directory where `ip netns` keeps the namespaces.
const DIRECTORY: &str = "/run/netns";
const PREFIX: &str = "quorate-";

/// The namespaces of one cluster, and the switch between them; removed when this value is dropped.
#[derive(Debug)]
pub struct Namespaces {
    subnet: u16,
    switch: Switch,
    made: Mutex<Vec<String>>,
}

impl Namespaces {
    /// Claims a subnet with only the clients in it. Fails without the necessary permissions.
    pub fn new(seed: u64) -> Result<Namespaces> {
        remove_stale();
        let (subnet, device) = claim()?;
        let name = device_name(subnet);
        ip(&["addr", "add", &format!("{}/24", address(subnet, CLIENTS)), "dev", &name])?;
        ip(&["link", "set", &name, "up"])?;
        let switch = Switch::start(seed)?;
        switch.attach(CLIENTS, address(subnet, CLIENTS), device)?;
        Ok(Namespaces { subnet, switch, made: Mutex::default() })
    }

    /// The switch, which has the links between all environments.
    pub fn switch(&self) -> &Switch {
        &self.switch
    }

    /// The address of a member.
    pub fn address(&self, at: usize) -> Ipv4Addr {
        address(self.subnet, at)
    }

    fn name(&self, at: usize) -> String {
        format!("{PREFIX}{}-{}-{at}", std::process::id(), self.subnet)
    }

    fn make(&self, at: usize) -> Result<()> {
        ensure!(at < 200, "a subnet has no address for member {at}");
        let name = self.name(at);
        let device = format!("{}.{at}", device_name(self.subnet));
        if Path::new(DIRECTORY).join(&name).exists() {
            // This process owns the subnet, so an earlier process with the same id left this namespace behind.
            ip(&["netns", "del", &name])?;
        }
        ip(&["netns", "add", &name])?;
        self.made.lock().expect("the lock is not poisoned").push(name.clone());
        let tun = open(&device)?;
        ip(&["link", "set", &device, "netns", &name])?;
        ip(&["-n", &name, "addr", "add", &format!("{}/24", self.address(at)), "dev", &device])?;
        ip(&["-n", &name, "link", "set", &device, "up"])?;
        ip(&["-n", &name, "link", "set", "lo", "up"])?;
        self.switch.attach(at, self.address(at), tun)
    }
}

impl Environments for Namespaces {
    fn prepare(&self, at: usize, options: &mut Options) -> Result<()> {
        self.make(at).with_context(|| format!("no namespace for member {at}"))?;
        options.host = self.address(at).to_string();
        options.wrapper = vec!["nsenter".to_owned(), format!("--net={DIRECTORY}/{}", self.name(at))];
        Ok(())
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for name in self.made.get_mut().expect("the lock is not poisoned") {
            // If this fails, a later process removes the namespace as stale.
            ip(&["netns", "del", name]).ok();
        }
    }
}

/// Removes the namespaces of processes that have ended.
fn remove_stale() {
    let Ok(entries) = std::fs::read_dir(DIRECTORY) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(process) = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()) else {
            continue;
        };
        if !Path::new("/proc").join(process).exists() {
            // This fails if another process removes the namespace at the same time.
            ip(&["netns", "del", &name]).ok();
        }
    }
}

/// Finds a free subnet, and creates the clients' device in it.
fn claim() -> Result<(u16, SyncDevice)> {
    let first = std::process::id() as u16 % SUBNETS;
    for step in 0..SUBNETS {
        let subnet = (first + step) % SUBNETS;
        match open(&device_name(subnet)) {
            Ok(device) => return Ok((subnet, device)),
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::BUSY.raw_os_error()) => {}
            Err(error) => return Err(error).context("no TUN device can be made"),
        }
    }
    bail!("all {SUBNETS} subnets are in use");
}

fn open(name: &str) -> std::io::Result<SyncDevice> {
    DeviceBuilder::new().name(name).mtu(1500).tx_queue_len(1000).enable(false).build_sync()
}

fn device_name(subnet: u16) -> String {
    format!("quorate{subnet}")
}

fn address(subnet: u16, place: usize) -> Ipv4Addr {
    let [high, low] = subnet.to_be_bytes();
    let host = if place == CLIENTS { 1 } else { 10 + place as u8 };
    Ipv4Addr::new(198, 18 + high, low, host)
}

fn ip(args: &[&str]) -> Result<()> {
    let output = Command::new("ip").args(args).output().context("cannot run ip (iproute2)")?;
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {}: {}", args.join(" "), why.trim());
    Ok(())
}
