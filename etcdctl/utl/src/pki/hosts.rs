//! `pki create` and `pki add-host`: the folders of hosts.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;

use gocli::failure::Failure;
use gocli::output::print_line;

use super::certificates::{Address, Subject, in_file};
use super::folder::{CAS, CLIENT_CA, Folder, OF_HOST, PRIVATE, check_name, names_in};
use super::settings::{self, CLUSTER_STATE_TEXT, INITIAL_CLUSTER, Settings};
use crate::host::CLUSTER_STATE;

/// The help text of `create`.
pub const ABOUT_CREATE: &str =
    "Makes the certificates and settings of a new cluster with TLS. Each host gets a folder, whose files you
copy to /etc/etcd there. An address is an IP address or a DNS name:

  etcdutl pki create ~/etcd-pki n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3

Clients and members get separate CAs, so that no client can act as a member. If the folder has CAs
already, the command uses them. It overwrites nothing.";

/// The help text of `add-host`.
pub const ABOUT_ADD: &str = "Makes the folder of a further host. It gets the settings and files that you have added to the folders of the
other hosts, such as those of the archive:

  etcdutl pki add-host ~/etcd-pki n4=10.0.0.4

If you have changed settings on the hosts, first copy /etc/etcd/etcd.env back to their folders. A host
that takes the name and address of a dead one needs no new folder.";

/// The arguments of `create`.
#[derive(Debug, clap::Args)]
pub struct Create {
    #[arg(value_name = "<folder> <name>=<address>...")]
    words: Vec<OsString>,
}

/// The arguments and the flag of `add-host`.
#[derive(Debug, clap::Args)]
pub struct AddHost {
    #[arg(long, value_name = "string", help = "the host whose settings to take, if the hosts differ")]
    like: Option<String>,
    #[arg(value_name = "<folder> <name>=<address>")]
    words: Vec<OsString>,
}

/// The content of a host's folder, without its certificates.
struct Template {
    settings: Settings,
    /// The operator's own files, each with its content and mode.
    files: BTreeMap<String, (Vec<u8>, u32)>,
}

impl Create {
    pub(super) fn run(self) -> Result<(), Failure> {
        let Some((folder, words @ [_, ..])) = self.words.split_first() else {
            return Err(Failure::args(
                "pki create needs a folder and the hosts, such as: ~/etcd-pki n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3",
            ));
        };
        let mut folder = Folder::at(folder)?;
        let mut hosts: Vec<(String, Settings)> = Vec::new();
        for word in words {
            let (name, address) = parse_host(&folder, word)?;
            if hosts.iter().any(|(other, settings)| *other == name || settings.address == address) {
                return Err(Failure::args(format!(
                    "two hosts have the name {name} or the address {address}"
                )));
            }
            hosts.push((name.clone(), Settings::new(&name, &address)));
        }
        let members = Vec::from_iter(hosts.iter().map(|(_, settings)| settings.entry())).join(",");
        let existing = folder.hosts()?;
        for name in &existing {
            if Settings::read(&folder.file(name))?.get(INITIAL_CLUSTER) != Some(&members) {
                let advice = "it has the hosts of another list. Nothing was changed. Use `etcdutl pki add-host`, or a new folder for a new cluster.";
                return Err(in_file(folder.path(), advice));
            }
        }
        if existing.is_empty() {
            CAS.into_iter().try_for_each(|ca| folder.complete_ca(ca))?;
        }
        let mut commands = String::new();
        let mut made = Vec::new();
        for (name, mut settings) in hosts {
            commands += &format!(
                "\n    scp {}/* root@{}:/etc/etcd/",
                folder.word(&name),
                settings.address.bracketed()
            );
            if !existing.contains(&name) {
                settings.set(INITIAL_CLUSTER, &members);
                let files =
                    BTreeMap::from([(CLUSTER_STATE.to_owned(), (CLUSTER_STATE_TEXT.into(), PRIVATE))]);
                add_host(&mut folder, &name, Template { settings, files })?;
                made.push(name);
            }
        }
        let path = folder.path().display().to_string();
        let done = match made.is_empty() {
            true => format!("{path} has these hosts already. Nothing was changed."),
            false => format!(
                "Made the folders of {} in {path}. {}",
                made.join(", "),
                folder.authority(CLIENT_CA)?.validity()
            ),
        };
        folder.save()?;
        print_line(format!(
            "{done}\nKeep {path}, and keep it secret: it has the keys of the CAs.\n\n\
             Next, install the package on each host, and copy its files:{commands}\n\
             Then start the member on each host:\n    systemctl enable --now --no-block etcd\n\
             That founds a cluster. A host that you install again later needs `etcdctl member join` before its start.\n\n\
             To use etcdctl on a host:\n    \
             export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379 ETCDCTL_CACERT=/etc/etcd/ca.crt\n    \
             export ETCDCTL_CERT=/etc/etcd/client.crt ETCDCTL_KEY=/etc/etcd/client.key"
        ))
    }
}

impl AddHost {
    pub(super) fn run(self) -> Result<(), Failure> {
        let [folder, host] = &self.words[..] else {
            return Err(Failure::args(
                "pki add-host needs the folder and one host, such as: ~/etcd-pki n4=10.0.0.4",
            ));
        };
        let mut folder = Folder::open(folder)?;
        let (name, address) = parse_host(&folder, host)?;
        let next = format!(
            "Next, install the package on that host, and copy its files:\n    scp {}/* root@{}:/etc/etcd/\nThen run this there:\n    etcdctl member join",
            folder.word(&name),
            address.bracketed()
        );
        let mut others = BTreeMap::new();
        for other in folder.hosts()? {
            let settings = Settings::read(&folder.file(&other))?;
            match (other == name, settings.address == address) {
                (true, true) => {
                    return print_line(format!(
                        "The folder of {name} exists already. Nothing was changed.\n\n{next}"
                    ));
                }
                (false, false) => others.insert(other, settings),
                _ => {
                    let advice = format!(
                        "this host has the address {}: use its folder, or move that out of the way",
                        settings.address
                    );
                    return Err(in_file(&folder.file(&other), advice));
                }
            };
        }
        let mut template = self.template(&folder, &others, &name, &address)?;
        let entries = others.values().chain([&template.settings]).map(Settings::entry);
        let members = Vec::from_iter(entries).join(",");
        template.settings.set(INITIAL_CLUSTER, &members);
        let added = Vec::from_iter(
            template.settings.added().into_iter().chain(template.files.keys().map(String::as_str)),
        );
        let kept = match added.is_empty() {
            true => "The other hosts' folders have no settings of your own, such as an archive.".to_owned(),
            false => format!("It has your own settings and files: {}.", added.join(", ")),
        };
        add_host(&mut folder, &name, template)?;
        let validity = folder.authority(CLIENT_CA)?.validity();
        folder.save()?;
        print_line(format!("Made the folder {}. {validity}\n{kept}\n\n{next}", folder.file(&name).display()))
    }

    /// The settings and files on which the other hosts agree, or those of `--like`.
    fn template(
        &self,
        folder: &Folder,
        others: &BTreeMap<String, Settings>,
        name: &str,
        address: &Address,
    ) -> Result<Template, Failure> {
        let mut chosen: Option<(&str, Template)> = None;
        for (other, settings) in
            others.iter().filter(|(other, _)| self.like.as_ref().is_none_or(|like| like == *other))
        {
            let template =
                Template { settings: settings.for_host(name, address), files: own_files(folder, other)? };
            let Some((first, expected)) = &chosen else {
                chosen = Some((other, template));
                continue;
            };
            if let Some(difference) = expected.difference(&template) {
                return Err(Failure::general(format!(
                    "{first} and {other} differ in {difference}. Nothing was changed. Choose the host whose settings to take, as with --like={first}."
                )));
            }
        }
        let missing = match &self.like {
            Some(like) => format!("it has no host {like:?}"),
            None => {
                "it has no host: copy the files in /etc/etcd of one into a folder with its name".to_owned()
            }
        };
        chosen.map(|(_, template)| template).ok_or_else(|| in_file(folder.path(), missing))
    }
}

impl Template {
    fn difference<'a>(&'a self, other: &'a Self) -> Option<&'a str> {
        let content = |template: &'a Self, name: &str| template.files.get(name).map(|(content, _)| content);
        let mut files = self.files.keys().chain(other.files.keys()).map(String::as_str);
        self.settings
            .difference(&other.settings)
            .or_else(|| files.find(|name| content(self, name) != content(other, name)))
    }
}

fn parse_host(folder: &Folder, word: &OsStr) -> Result<(String, Address), Failure> {
    let word = word.to_string_lossy();
    let (name, address) = word.split_once('=').ok_or_else(|| {
        Failure::args(format!("{word:?} is no host: write NAME=ADDRESS, such as n1=10.0.0.1"))
    })?;
    check_name(name)?;
    if folder.certificate_of_client(name).is_some() {
        return Err(Failure::args(format!("an application has the name {name}: choose another one")));
    }
    Ok((name.to_owned(), Address::parse(address)?))
}

fn add_host(folder: &mut Folder, name: &str, Template { settings, files }: Template) -> Result<(), Failure> {
    let own = folder.file(name);
    // A file may be left from an interrupted command, and the operator may have changed it since.
    for (file, (content, mode)) in
        files.into_iter().chain([(settings::FILE.to_owned(), (settings.text().into(), PRIVATE))])
    {
        if !own.join(&file).exists() {
            folder.add(own.join(file), content, mode);
        }
    }
    CAS.into_iter().try_for_each(|ca| folder.add_trusted(name, ca))?;
    let mut subject = Subject { common_name: Some(name.to_owned()), addresses: vec![settings.address] };
    subject.add(Address::Ip(Ipv4Addr::LOCALHOST.into()));
    subject.add(Address::Name("localhost".to_owned()));
    for (certificate, ca) in OF_HOST {
        let pair = folder.authority(ca)?.issue(&subject, name)?;
        folder.add_pair(name, certificate, pair);
    }
    Ok(())
}

/// The files in a host's folder that no command has made.
fn own_files(folder: &Folder, host: &str) -> Result<BTreeMap<String, (Vec<u8>, u32)>, Failure> {
    let mut files = BTreeMap::new();
    for name in names_in(&folder.file(host))? {
        let stem = name.strip_suffix(".crt").or(name.strip_suffix(".key")).unwrap_or_default();
        let is_made = CAS.contains(&stem) || OF_HOST.iter().any(|(certificate, _)| *certificate == stem);
        let path = folder.file(host).join(&name);
        if !is_made && !name.starts_with(settings::FILE) && name != CLUSTER_STATE && path.is_file() {
            let read = fs::read(&path)
                .and_then(|content| Ok((content, path.metadata()?.permissions().mode() & 0o777)));
            files.insert(name, read.map_err(|error| in_file(&path, gotext::io_error(&error)))?);
        }
    }
    Ok(files)
}
