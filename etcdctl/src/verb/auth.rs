//! `auth`: enables and disables authentication, and shows its status.

use std::ffi::OsString;

use proto::etcdserverpb as pb;

use crate::client::{CallError, Client};
use crate::failure::Failure;
use crate::globals::{Auth, Globals};
use crate::help;
use crate::output::{Reply, print_line};

/// The user that must exist before authentication is enabled, and the name of its role, which permits everything.
const ROOT: &str = "root";

/// The commands under `auth`.
#[derive(Debug, clap::Args)]
pub struct Group {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Turns authentication off
    Disable {
        #[arg(hide = true)]
        words: Vec<OsString>,
    },
    /// Turns authentication on
    Enable {
        #[arg(
            long,
            help = "first add the user root, if it is missing; log in with --user root and its password"
        )]
        add_root: bool,
        #[arg(hide = true)]
        words: Vec<OsString>,
    },
    /// Shows whether authentication is on
    Status {
        #[arg(hide = true)]
        words: Vec<OsString>,
    },
}

impl Group {
    /// Runs the command that was given.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        let (name, words) = match &self.verb {
            None => return help::show(&["auth".to_owned()]),
            Some(Verb::Disable { words }) => ("disable", words),
            Some(Verb::Enable { words, .. }) => ("enable", words),
            Some(Verb::Status { words }) => ("status", words),
        };
        if !words.is_empty() {
            return Err(Failure::args(format!("auth {name} command does not accept any arguments")));
        }
        let settings = globals.into_settings(&[])?;
        let client = Client::open(&settings).await?;
        match name {
            "disable" => {
                let reply = client.auth_disable(client.deadline(), pb::AuthDisableRequest {}).await;
                reply.map_err(Failure::general)?;
                print_line("Authentication Disabled")
            }
            "enable" => {
                if matches!(self.verb, Some(Verb::Enable { add_root: true, .. })) {
                    add_root(&client, &settings.auth).await?;
                }
                enable(&client).await.map_err(Failure::general)?;
                print_line("Authentication Enabled")
            }
            _ => {
                let reply = client.auth_status(client.deadline(), pb::AuthStatusRequest {}).await;
                settings.printer.print(&Reply::AuthStatus(&reply.map_err(Failure::general)?))
            }
        }
    }
}

/// Adds the user and the role `root`, with the password of the login. A second call changes nothing.
async fn add_root(client: &Client, login: &Auth) -> Result<(), Failure> {
    let password = match login {
        Auth::Password { user, password } if user == ROOT => password.clone(),
        _ => return Err(Failure::args("--add-root needs --user root and its password")),
    };
    let unless_exists = |added: Result<(), CallError>, text| match added {
        Err(error) if !error.says(text) => Err(Failure::general(error)),
        _ => Ok(()),
    };
    let user = pb::AuthUserAddRequest { name: ROOT.to_owned(), password, ..Default::default() };
    let added = client.user_add(client.deadline(), user).await;
    unless_exists(added.map(drop), "etcdserver: user name already exists")?;
    let added = client.role_add(client.deadline(), pb::AuthRoleAddRequest { name: ROOT.to_owned() }).await;
    unless_exists(added.map(drop), "etcdserver: role name already exists")?;
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    client.user_grant_role(client.deadline(), grant).await.map(drop).map_err(Failure::general)
}

/// Enables authentication. First grants the role `root` to the user `root` if it is missing.
async fn enable(client: &Client) -> Result<(), CallError> {
    let deadline = client.deadline();
    loop {
        match client.auth_enable(deadline, pb::AuthEnableRequest {}).await {
            Ok(_) => return Ok(()),
            Err(error) if error.says(proto::refusal::NO_ROOT_ROLE) => {
                client.role_add(deadline, pb::AuthRoleAddRequest { name: ROOT.to_owned() }).await?;
                let grant = pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
                client.user_grant_role(deadline, grant).await?;
            }
            Err(error) => return Err(error),
        }
    }
}
