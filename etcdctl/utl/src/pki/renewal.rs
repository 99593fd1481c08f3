//! `pki renew` and `pki replace-ca`: new certificates with the names of the old ones.
//!
//! ```text
//!   stage    all trust       certificates come from
//!     1      old and new     old
//!     2      old and new     new
//!     3      new             new
//! ```
//!
//! A host works with hosts of the stage before and after its own. So the operator copies the files between two stages.

use std::ffi::OsString;

use durable::Batch;
use gocli::failure::Failure;
use gocli::output::print_line;

use super::certificates::{Address, Subject, in_file, now};
use super::folder::{CAS, CLIENT_CA, Folder, OF_HOST, PUBLIC, RETIRED};
use super::settings::{self, Settings};

/// The help text of `renew`.
pub const ABOUT_RENEW: &str =
    "Makes new keys and certificates for all hosts and applications in the folder, or for the named ones.
They keep their names and addresses, and are valid for a year. The CAs and the settings stay.

  etcdutl pki renew ~/etcd-pki
  etcdutl pki renew ~/etcd-pki n1 --add-address=10.0.0.5

The command prints how to copy the files. Members read them without a restart.";

/// The help text of `replace-ca`.
pub const ABOUT_REPLACE: &str =
    "Replaces both CAs while the cluster serves. After each stage, copy the files to all hosts and
applications, as the command prints it. Only then take the next stage.

  etcdutl pki replace-ca ~/etcd-pki --stage=1     makes new CAs; everybody trusts the old and the new ones
  etcdutl pki replace-ca ~/etcd-pki --stage=2     makes certificates from the new CAs
  etcdutl pki replace-ca ~/etcd-pki --stage=3     everybody trusts only the new CAs

The command does not need the keys of the old CAs. It keeps those CAs in <folder>/retired.";

/// The arguments and the flag of `renew`.
#[derive(Debug, clap::Args)]
pub struct Renew {
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    #[arg(help = "further IP addresses or DNS names for the certificates of the named hosts")]
    add_address: Vec<String>,
    #[arg(value_name = "<folder> [<name>...]")]
    words: Vec<OsString>,
}

/// The argument and the flag of `replace-ca`.
#[derive(Debug, clap::Args)]
pub struct ReplaceCa {
    #[arg(long, value_name = "uint", value_parser = gotext::parse_decimal, help = "the stage: 1, 2 or 3")]
    stage: Option<u64>,
    #[arg(value_name = "<folder>")]
    words: Vec<OsString>,
}

/// Hosts and applications.
struct Holders {
    hosts: Vec<String>,
    clients: Vec<String>,
}

impl Renew {
    pub(super) fn run(self) -> Result<(), Failure> {
        let Some((folder, names)) = self.words.split_first() else {
            return Err(Failure::args("pki renew needs the folder of the certificates, such as ~/etcd-pki"));
        };
        let mut folder = Folder::open(folder)?;
        let mut holders = Holders::of(&folder)?;
        if !names.is_empty() {
            let known = holders.all();
            if let Some(unknown) = names.iter().find(|name| known.iter().all(|known| name != known)) {
                return Err(in_file(
                    folder.path(),
                    format!("it has no {unknown:?}, but only {}", known.join(", ")),
                ));
            }
            holders.hosts.retain(|host| names.iter().any(|name| name == &host[..]));
            holders.clients.retain(|client| names.iter().any(|name| name == &client[..]));
        }
        if !self.add_address.is_empty() && (names.is_empty() || !holders.clients.is_empty()) {
            return Err(Failure::args(
                "--add-address works only for hosts: name the hosts that get the address after the folder, and name no application",
            ));
        }
        let addresses =
            self.add_address.iter().map(|text| Address::parse(text)).collect::<Result<Vec<_>, _>>()?;
        holders.add_trusted(&mut folder)?;
        holders.renew(&mut folder, &addresses)?;
        let validity = folder.authority(CLIENT_CA)?.validity();
        let next = holders.next_steps(&folder)?;
        folder.save()?;
        print_line(format!("Renewed the certificates of {}. {validity}\n\n{next}", holders.all().join(", ")))
    }
}

impl ReplaceCa {
    pub(super) fn run(self) -> Result<(), Failure> {
        let [folder] = &self.words[..] else {
            return Err(Failure::args(
                "pki replace-ca needs the folder of the certificates, such as ~/etcd-pki",
            ));
        };
        let mut folder = Folder::open(folder)?;
        let finished = folder.stage;
        let next_stage = finished.saturating_add(1).min(3);
        let stage = self.stage.and_then(|stage| u8::try_from(stage).ok());
        let Some(stage) = stage.filter(|stage| (finished.max(1)..=next_stage).contains(stage)) else {
            return Err(Failure::args(match finished {
                0 => "no replacement is under way. Nothing was changed. To begin a new one, give --stage=1."
                    .to_owned(),
                _ => format!(
                    "stage {finished} is the last finished one. Nothing was changed. The next stage is --stage={next_stage}."
                ),
            }));
        };
        let holders = Holders::of(&folder)?;
        folder.stage = stage;
        if stage == 1 {
            holders.hosts.iter().try_for_each(|host| check_separate_trust(&folder, host))?;
            CAS.into_iter().try_for_each(|ca| folder.complete_ca(&format!("{ca}.new")))?;
        }
        holders.add_trusted(&mut folder)?;
        if stage == 2 && finished == 1 {
            holders.renew(&mut folder, &[])?;
        }
        let next = holders.next_steps(&folder)?;
        // Once the first file of a CA has moved, only the last stage may run.
        folder.add(folder.stage_file(), format!("{stage}\n"), PUBLIC);
        folder.save()?;
        let following = format!(
            "When all have their files, run:\n    etcdutl pki replace-ca {} --stage={}",
            folder.word(""),
            stage + 1
        );
        match stage {
            1 => print_line(format!(
                "Stage 1 of 3: the files trust the old and the new CAs.\n\n{next}\n{following}"
            )),
            2 => print_line(format!(
                "Stage 2 of 3: the certificates come from the new CAs.\n\n{next}\n{following}"
            )),
            _ => {
                retire(&folder).map_err(|error| {
                    in_file(folder.path(), format!("cannot move the old CAs: {error}; repeat this stage"))
                })?;
                print_line(format!(
                    "Stage 3 of 3: the files trust only the new CAs. The old ones are in {}.\n\n{next}\n\
                     Open connections with old certificates stay. To end them, restart one member at a time.",
                    folder.file(RETIRED).display()
                ))
            }
        }
    }
}

impl Holders {
    fn of(folder: &Folder) -> Result<Self, Failure> {
        let hosts = folder.hosts()?;
        if hosts.is_empty() {
            return Err(in_file(
                folder.path(),
                "it has no host: copy the files in /etc/etcd of each one into a folder with its name",
            ));
        }
        Ok(Self { hosts, clients: folder.clients()? })
    }

    fn all(&self) -> Vec<&str> {
        self.hosts.iter().chain(&self.clients).map(String::as_str).collect()
    }

    fn add_trusted(&self, folder: &mut Folder) -> Result<(), Failure> {
        for host in &self.hosts {
            CAS.into_iter().try_for_each(|ca| folder.add_trusted(host, ca))?;
        }
        self.clients.iter().try_for_each(|client| folder.add_trusted(client, CLIENT_CA))
    }

    fn renew(&self, folder: &mut Folder, addresses: &[Address]) -> Result<(), Failure> {
        for host in &self.hosts {
            for (certificate, ca) in OF_HOST {
                let mut subject = Subject::read(&folder.file(host).join(format!("{certificate}.crt")))?;
                addresses.iter().for_each(|address| subject.add(address.clone()));
                let pair = folder.authority(ca)?.issue(&subject, host)?;
                folder.add_pair(host, certificate, pair);
            }
        }
        for client in &self.clients {
            let Some(old) = folder.certificate_of_client(client) else { continue };
            let pair = folder.authority(CLIENT_CA)?.issue(&Subject::read(&old)?, client)?;
            folder.add_pair(client, client, pair);
        }
        Ok(())
    }

    /// The commands copy no settings, because the hosts may have newer ones.
    fn next_steps(&self, folder: &Folder) -> Result<String, Failure> {
        let mut lines = vec!["Next, copy the files.".to_owned()];
        for host in &self.hosts {
            let own = folder.word(host);
            let subject = Subject::read(&folder.file(host).join("peer.crt"))?;
            let address = Settings::read(&folder.file(host)).map(|settings| settings.address).ok();
            let address = address
                .or(subject.addresses.into_iter().next())
                .unwrap_or_else(|| Address::Name(host.clone()));
            let target = gotext::shell_word(format!("root@{}:/etc/etcd/", address.bracketed()));
            lines.push(format!("    scp {own}/*.crt {own}/*.key {target}"));
        }
        for client in &self.clients {
            lines.push(format!(
                "Give {client} the files in {}, and restart it.",
                folder.file(client).display()
            ));
        }
        Ok(lines.join("\n"))
    }
}

/// The new CAs differ, so a host needs a file for each port.
fn check_separate_trust(folder: &Folder, host: &str) -> Result<(), Failure> {
    let path = folder.file(host).join(settings::FILE);
    if !path.exists() {
        return Ok(());
    }
    let settings = Settings::read(&folder.file(host))?;
    let of_peers = settings.get("ETCD_PEER_TRUSTED_CA_FILE");
    if of_peers.is_some() && of_peers == settings.get("ETCD_TRUSTED_CA_FILE") {
        let advice = "both ports trust the same file. Nothing was changed. First run `etcdutl pki renew`, and copy its files. Then set \
                      ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd/peer-ca.crt here and on the hosts, and restart one member at a time.";
        return Err(in_file(&path, advice));
    }
    Ok(())
}

/// Moves the old CAs away, and the new ones into their place.
fn retire(folder: &Folder) -> std::io::Result<()> {
    let mut seconds = now()..;
    let free =
        seconds.find(|second| !folder.file(RETIRED).join(second.to_string()).exists()).unwrap_or_default();
    let retired = folder.file(RETIRED).join(free.to_string());
    let mut batch = Batch::default();
    for (ca, end) in CAS.into_iter().flat_map(|ca| [(ca, "key"), (ca, "crt")]) {
        let [present, new] = [format!("{ca}.{end}"), format!("{ca}.new.{end}")].map(|name| folder.file(name));
        if !new.exists() {
            continue;
        }
        if present.exists() {
            batch.create_folder(&retired)?;
            batch.move_into(&present, &retired)?;
            batch.sync()?;
        }
        batch.rename(&new, &present)?;
        batch.sync()?;
    }
    batch.remove(&folder.stage_file())?;
    batch.sync()
}
