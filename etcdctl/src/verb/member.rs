//! `member`: lists and changes the members of the cluster.

#[cfg(target_os = "linux")]
mod join;
mod keep;

use std::ffi::OsString;
use std::time::Duration;

use gotext::quote;
use proto::etcdserverpb as pb;
use tonic::Code;

use super::{serializable, text};
use crate::client::{CallError, Client};
use crate::failure::Failure;
use crate::globals::Globals;
use crate::help;
use crate::output::{self, Format, Reply};

/// The pause between two requests of `--promote-when-ready`.
const PROMOTE_INTERVAL: Duration = Duration::from_secs(1);

/// The commands under `member`.
#[derive(Debug, clap::Args)]
pub struct Group {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Adds a member
    Add(Add),
    /// Makes this host a member, also in the place of a dead one
    #[cfg(target_os = "linux")]
    #[command(long_about = join::ABOUT)]
    Join(join::Join),
    /// Removes all members but the named ones
    #[command(long_about = keep::ABOUT)]
    Keep {
        #[arg(long, help = "succeed without a change if the members cannot be listed within --dial-timeout")]
        best_effort: bool,
        #[arg(value_name = "<name>")]
        words: Vec<OsString>,
    },
    /// Lists the members
    List {
        #[arg(long, value_name = "string", default_value = "l")]
        #[arg(help = "linearizable (l) or serializable (s) (default \"l\")")]
        consistency: String,
        #[arg(hide = true)]
        _words: Vec<OsString>,
    },
    /// Makes a learner a voter
    Promote {
        #[arg(value_name = "<member id>")]
        words: Vec<OsString>,
    },
    /// Removes a member
    Remove {
        #[arg(value_name = "<member id>")]
        words: Vec<OsString>,
    },
    /// Changes the peer URLs of a member
    Update {
        #[arg(long, value_name = "string", default_value = "")]
        #[arg(help = "peer URLs of the member, separated by commas")]
        peer_urls: String,
        #[arg(value_name = "<member id>")]
        words: Vec<OsString>,
    },
}

#[derive(Debug, clap::Args)]
struct Add {
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "peer URLs of the new member, separated by commas")]
    peer_urls: String,
    #[arg(long, help = "add the member as a learner, without a vote")]
    learner: bool,
    #[arg(long, help = "wait until the learner runs and has caught up, and then promote it")]
    promote_when_ready: bool,
    #[arg(value_name = "<name>")]
    words: Vec<OsString>,
}

impl Group {
    /// Runs the command that was given.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        match self.verb {
            None => help::show(&["member".to_owned()]),
            Some(Verb::Add(flags)) => add(globals, flags).await,
            #[cfg(target_os = "linux")]
            Some(Verb::Join(join)) => join.run(globals).await,
            Some(Verb::Keep { best_effort, words }) => {
                keep::run(globals, &words.iter().map(text).collect::<Vec<_>>(), best_effort).await
            }
            Some(Verb::List { consistency, .. }) => list(globals, &consistency).await,
            Some(Verb::Promote { words }) => promote(globals, &words).await,
            Some(Verb::Remove { words }) => remove(globals, &words).await,
            Some(Verb::Update { peer_urls, words }) => update(globals, &words, &peer_urls).await,
        }
    }
}

async fn list(globals: Globals, consistency: &str) -> Result<(), Failure> {
    let linearizable = !serializable(consistency)?;
    let settings = globals.into_settings(&[])?;
    let client = Client::open(&settings).await?;
    let request = pb::MemberListRequest { linearizable };
    let reply = client.member_list(client.deadline(), request).await.map_err(Failure::general)?;
    settings.printer.print(&Reply::MemberList(&reply))
}

async fn add(globals: Globals, flags: Add) -> Result<(), Failure> {
    let Add { peer_urls: urls, learner, promote_when_ready, words } = flags;
    if promote_when_ready && !learner {
        return Err(Failure::args("--promote-when-ready needs --learner"));
    }
    let name = match &words[..] {
        [] => return Err(Failure::args("member name not provided")),
        [name] => text(name),
        many => {
            let mut message = "too many arguments".to_owned();
            for word in many.iter().map(text).filter(|word| word.to_lowercase().starts_with("http")) {
                message += &format!(", did you mean --peer-urls={word}");
            }
            return Err(Failure::args(message));
        }
    };
    if urls.is_empty() {
        return Err(Failure::args("member peer urls not provided"));
    }
    let settings = globals.into_settings(&[])?;
    let client = Client::open(&settings).await?;
    let peer_ur_ls = peer_urls(&urls)?;
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner: learner };
    let reply = client.member_add(client.deadline(), request).await.map_err(Failure::general)?;
    settings.printer.print(&Reply::MemberAdd(&reply))?;
    let added = reply.member.as_ref().map_or(0, |member| member.id);
    if settings.printer.format == Format::Simple {
        print_environment(&reply, added, &name, &urls)?;
    }
    if promote_when_ready {
        output::eprint_line(format!(
            "\nStart the new member now. If you end this command, run `etcdctl member promote {added:x}` later."
        ));
        settings
            .printer
            .print(&Reply::MemberPromote(added, &promote_when_caught_up(&client, added).await?))?;
    }
    Ok(())
}

/// Asks for the promotion of a learner until the leader accepts it.
async fn promote_when_caught_up(client: &Client, id: u64) -> Result<pb::MemberPromoteResponse, Failure> {
    let _quiet = gocli::log::quiet();
    loop {
        tokio::time::sleep(PROMOTE_INTERVAL).await;
        match client.member_promote(client.deadline(), pb::MemberPromoteRequest { id }).await {
            Ok(reply) => return Ok(reply),
            // The response to an earlier request was lost, or another client has promoted the member.
            Err(error) if error.says(proto::refusal::NOT_LEARNER) => {
                let list =
                    client.member_list(client.deadline(), pb::MemberListRequest { linearizable: true });
                let pb::MemberListResponse { header, members } = list.await.map_err(Failure::general)?;
                return Ok(pb::MemberPromoteResponse { header, members });
            }
            Err(error) if error.says(proto::refusal::LEARNER_NOT_READY) => {}
            Err(error) if is_temporary(&error) => {
                output::eprint_line(format!("The promotion failed, trying again: {error}"))
            }
            Err(error) => return Err(Failure::general(error)),
        }
    }
}

/// Returns true if a member or the leader is away.
fn is_temporary(error: &CallError) -> bool {
    match error {
        CallError::DeadlineExceeded => true,
        CallError::Status(status) => status.code() == Code::Unavailable,
    }
}

/// Prints the environment variables for the new member, whose id is `added`.
fn print_environment(
    reply: &pb::MemberAddResponse,
    added: u64,
    name: &str,
    urls: &str,
) -> Result<(), Failure> {
    let pair = |member: &pb::Member, url: &String| {
        let name = if member.id == added { name } else { &member.name };
        format!("{name}={url}")
    };
    let cluster: Vec<String> = reply
        .members
        .iter()
        .flat_map(|member| member.peer_ur_ls.iter().map(move |url| pair(member, url)))
        .collect();
    output::print_line(format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        quote(name.as_bytes()),
        quote(cluster.join(",").as_bytes()),
        quote(urls.as_bytes())
    ))
}

async fn remove(globals: Globals, words: &[OsString]) -> Result<(), Failure> {
    let id = parse_id(words)?;
    let settings = globals.into_settings(&[])?;
    let client = Client::open(&settings).await?;
    let reply = client.member_remove(client.deadline(), pb::MemberRemoveRequest { id }).await;
    settings.printer.print(&Reply::MemberRemove(id, &reply.map_err(Failure::general)?))
}

async fn update(globals: Globals, words: &[OsString], urls: &str) -> Result<(), Failure> {
    let id = parse_id(words)?;
    if urls.is_empty() {
        return Err(Failure::args("member peer urls not provided"));
    }
    let settings = globals.into_settings(&[])?;
    let client = Client::open(&settings).await?;
    let peer_ur_ls = peer_urls(urls)?;
    let reply = client.member_update(client.deadline(), pb::MemberUpdateRequest { id, peer_ur_ls }).await;
    settings.printer.print(&Reply::MemberUpdate(id, &reply.map_err(Failure::general)?))
}

async fn promote(globals: Globals, words: &[OsString]) -> Result<(), Failure> {
    let id = parse_id(words)?;
    let settings = globals.into_settings(&[])?;
    let client = Client::open(&settings).await?;
    let reply = client.member_promote(client.deadline(), pb::MemberPromoteRequest { id }).await;
    settings.printer.print(&Reply::MemberPromote(id, &reply.map_err(Failure::general)?))
}

/// Splits the peer URLs and checks each one.
fn peer_urls(text: &str) -> Result<Vec<String>, Failure> {
    for url in text.split(',').map(str::trim) {
        let refused = match url.split_once(':') {
            Some(("unix" | "unixs", _)) => None,
            Some(("http" | "https", rest)) => {
                let rest = rest.strip_prefix("//").unwrap_or("");
                let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
                match authority.rsplit_once(':') {
                    None => Some("URL address does not have the form \"host:port\""),
                    Some(_) if path.starts_with('/') => Some("URL must not contain a path"),
                    Some(_) => None,
                }
            }
            _ => Some("URL scheme must be http, https, unix, or unixs"),
        };
        if let Some(reason) = refused {
            return Err(Failure::general(format!("{reason}: {url}")));
        }
    }
    Ok(text.split(',').map(str::to_owned).collect())
}

fn parse_id(words: &[OsString]) -> Result<u64, Failure> {
    let [word] = words else { return Err(Failure::args("member ID is not provided")) };
    gotext::parse_uint_base(&text(word), 16)
        .map_err(|error| Failure::args(format!("bad member ID arg ({error}), expecting ID in Hex")))
}
