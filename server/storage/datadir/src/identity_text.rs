//! The text of the identity file: the format, the ids, and the first members.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context, ensure};

use crate::{Founding, IDENTITY_FILE, Identity, Member, format};

pub(crate) fn to_text(founding: &Founding) -> anyhow::Result<String> {
    let Identity { cluster_id, member_id } = founding.identity;
    let format = if founding.follows_etcd { format::MIXED } else { format::USUAL };
    let mut text = format!("format {format}\ncluster {cluster_id:x}\nmember {member_id:x}\n");
    for (name, members) in [("founders", &founding.founders), ("peers", &founding.peers)] {
        let members = serde_json::to_string(members).context("list of members")?;
        text += &format!("{name} {members}\n");
    }
    if let Some(position) = &founding.adopted {
        text += &format!("adopted {}\n", serde_json::to_string(position).context("position")?);
    }
    Ok(text)
}

pub(crate) fn read_founding(member: &Path) -> anyhow::Result<Option<Founding>> {
    let path = member.join(IDENTITY_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => parse_founding(member, &text).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

pub(crate) fn parse_founding(member: &Path, text: &str) -> anyhow::Result<Founding> {
    let path = member.join(IDENTITY_FILE);
    let text = format::inner(text);
    let field = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
            .with_context(|| format!("{}: no line {name:?}", path.display()))
    };
    let format: u32 = field("format")?.parse().with_context(|| format!("{}: format", path.display()))?;
    ensure!(
        format <= format::WITH_ZSTD,
        "{} was written by a newer release: its format is {format}, this one reads up to {}; start that release, or restore a snapshot from it",
        member.display(),
        format::NEWEST,
    );
    let id = |name: &str| {
        u64::from_str_radix(field(name)?, 16).with_context(|| format!("{}: {name}", path.display()))
    };
    let identity = Identity { cluster_id: id("cluster")?, member_id: id("member")? };
    // The first release did not write these lists: its clusters had a single member.
    let members = |name: &str| -> anyhow::Result<Vec<Member>> {
        let Ok(list) = field(name) else { return Ok(Vec::new()) };
        serde_json::from_str(list).with_context(|| format!("{}: {name}", path.display()))
    };
    let adopted = field("adopted").ok().map(serde_json::from_str).transpose();
    let adopted = adopted.with_context(|| format!("{}: adopted", path.display()))?;
    Ok(Founding {
        identity,
        founders: members("founders")?,
        peers: members("peers")?,
        adopted,
        follows_etcd: format::follows_etcd(&text),
    })
}
