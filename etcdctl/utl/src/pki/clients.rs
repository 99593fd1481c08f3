//! `pki add-client`: the folder of an application.

use std::ffi::OsString;

use gocli::failure::Failure;
use gocli::output::print_line;
use gotext::shell_word;

use super::certificates::{Subject, in_file};
use super::folder::{CLIENT_CA, Folder, check_name};

/// The help text.
pub const ABOUT: &str =
    "Makes a folder with the certificate and the key of an application, and the CA that it must trust:

  etcdutl pki add-client ~/etcd-pki shop --common-name=alice     logs in as the user alice
  etcdutl pki add-client ~/etcd-pki patroni                      names no user

With authentication, a certificate without a user needs a password too. Patroni and other clients of
the JSON gateway need that kind.";

/// The arguments and the flag of `add-client`.
#[derive(Debug, clap::Args)]
pub struct AddClient {
    #[arg(long, value_name = "string", help = "the user as whom the certificate logs in (default: none)")]
    common_name: Option<String>,
    #[arg(value_name = "<folder> <name>")]
    words: Vec<OsString>,
}

impl AddClient {
    pub(super) fn run(self) -> Result<(), Failure> {
        let [folder, name] = &self.words[..] else {
            return Err(Failure::args(
                "pki add-client needs the folder and a name, such as: ~/etcd-pki patroni",
            ));
        };
        let name = &*name.to_string_lossy();
        check_name(name)?;
        if self.common_name.as_ref().is_some_and(|user| user.is_empty() || user.contains(char::is_control)) {
            return Err(Failure::args("--common-name needs the name of a user"));
        }
        let mut folder = Folder::open(folder)?;
        if folder.is_host(name) {
            return Err(Failure::args(format!("a host has the name {name}: choose another one")));
        }
        let subject = Subject { common_name: self.common_name, addresses: Vec::new() };
        if let Some(existing) = folder.certificate_of_client(name) {
            if Subject::read(&existing)?.common_name != subject.common_name {
                return Err(in_file(
                    &existing,
                    "it has another --common-name. Nothing was changed. Choose another name for the application.",
                ));
            }
            return print_line(format!(
                "{} exists already. Nothing was changed. `etcdutl pki renew` makes a new one.",
                existing.display()
            ));
        }
        let authority = folder.authority(CLIENT_CA)?;
        folder.add_trusted(name, CLIENT_CA)?;
        folder.add_pair(name, name, authority.issue(&subject, name)?);
        folder.save()?;
        let login = match &subject.common_name {
            Some(user) => format!(
                "With authentication, add its user, and grant that user a role:\n    etcdctl user add --no-password -- {}",
                shell_word(user)
            ),
            None => {
                "The certificate names no user. With authentication, the application also needs a password."
                    .to_owned()
            }
        };
        print_line(format!(
            "Made ca.crt, {name}.crt and {name}.key in {}. {}\n\nNext, copy them to the application, and let only its user read the key.\n{login}",
            folder.file(name).display(),
            authority.validity()
        ))
    }
}
