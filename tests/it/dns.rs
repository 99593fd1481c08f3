//! A DNS server for tests of `--discovery-srv`.

use std::net::Ipv4Addr;
use std::process::{Command, Output};

use anyhow::{Context, Result};
use tempfile::TempDir;
use tests::{Program, free_port, skipped};
use tokio::net::UdpSocket;

/// The domain of the records. It is also the host of all members.
pub const DOMAIN: &str = "quorate.test";
/// Runs `$@` with the file `$0` as /etc/resolv.conf.
const WITH_SETTINGS: &str = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
/// The types of the records.
const A: u16 = 1;
const SRV: u16 = 33;

/// A DNS server that answers until the test ends.
pub struct DnsServer {
    pub address: Ipv4Addr,
    /// The directory of the file that takes the place of /etc/resolv.conf.
    dir: TempDir,
}

impl DnsServer {
    /// Starts a server with SRV records: their names in the domain, and their ports. `None` if this is not allowed here.
    pub async fn start(records: &[(&str, u16)]) -> Result<Option<DnsServer>> {
        if !Command::new("unshare").args(["--mount", "true"]).output()?.status.success() {
            skipped("discovery by DNS", "needs root");
            return Ok(None);
        }
        // The port of a DNS server is always 53. So each server has an address of its own.
        let [high, low] = free_port().to_be_bytes();
        let address = Ipv4Addr::new(127, 53, high, low);
        let socket = UdpSocket::bind((address, 53)).await?;
        let ports = records.iter().map(|(name, port)| (format!("{name}.{DOMAIN}"), *port)).collect();
        tokio::spawn(serve(socket, ports));
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("resolv.conf"), format!("nameserver {address}\nsearch test\n"))?;
        Ok(Some(DnsServer { address, dir }))
    }

    /// The command that runs another command with this DNS server.
    pub fn wrapper(&self) -> [String; 6] {
        let file = self.dir.path().join("resolv.conf").display().to_string();
        ["unshare", "--mount", "sh", "-c", WITH_SETTINGS, &file].map(str::to_owned)
    }

    /// Runs a program that ends at once.
    pub fn run(&self, program: &Program, args: &[&str]) -> Result<Output> {
        let [command, wrapper @ ..] = self.wrapper();
        Ok(Command::new(command).args(wrapper).arg(program.path()).args(args).output()?)
    }
}

/// Answers the questions that arrive. `ports` are the SRV records.
async fn serve(socket: UdpSocket, ports: Vec<(String, u16)>) -> Result<()> {
    let mut message = [0; 512];
    loop {
        let (length, client) = socket.recv_from(&mut message).await?;
        let answer = answer(&message[..length], &ports).context("an incomplete question")?;
        socket.send_to(&answer, client).await?;
    }
}

/// The answer to a message with one question (RFC 1035). `None` if the message is incomplete.
fn answer(message: &[u8], ports: &[(String, u16)]) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let mut at = 12;
    while let length @ 1.. = usize::from(*message.get(at)?) {
        labels.push(String::from_utf8_lossy(message.get(at + 1..=at + length)?).to_lowercase());
        at += 1 + length;
    }
    let name = labels.join(".");
    let question = message.get(12..at + 5)?;
    let kind = u16::from_be_bytes([message[at + 1], message[at + 2]]);
    let ports: Vec<u16> = ports.iter().filter(|(its, _)| *its == name).map(|(_, port)| *port).collect();
    let records = match kind {
        A if name == DOMAIN => vec![Ipv4Addr::LOCALHOST.octets().to_vec()],
        SRV => {
            let host = DOMAIN.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat());
            let host: Vec<u8> = host.chain([0]).collect();
            // Before the port are the priority and the weight.
            ports.iter().map(|port| [&[0; 4][..], &port.to_be_bytes(), &host].concat()).collect()
        }
        _ => Vec::new(),
    };
    // Code 3 means that the name does not exist.
    let head = if name == DOMAIN || !ports.is_empty() { 0x8580 } else { 0x8583 };
    let mut answer = message[..2].to_vec();
    answer.extend([head, 1, records.len() as u16, 0, 0].into_iter().flat_map(u16::to_be_bytes));
    answer.extend(question);
    for record in records {
        // A pointer to the name in the question, the type, the class, the time to live, and the length.
        let fields = [0xc00c, kind, 1, 0, 60, record.len() as u16];
        answer.extend(fields.into_iter().flat_map(u16::to_be_bytes));
        answer.extend(record);
    }
    Some(answer)
}
