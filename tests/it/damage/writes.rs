//! The acknowledged writes, and their comparison with a member and with a salvaged snapshot.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tests::{Client, Member, Options, Program, eventually};

use super::history::Item;
use super::salvage::covers;
use super::{content, is_unchanged, salvage};

pub const PREFIX: &str = "key/";

/// The revision of the last change of each key, with its value unless it was deleted.
#[derive(Default)]
pub struct Writes(BTreeMap<Bytes, (i64, Option<Bytes>)>);

impl Writes {
    /// Writes these keys. Their values do not compress, so that they fill several blocks and segments.
    pub async fn put(&mut self, client: &Client, numbers: Range<u64>) -> Result<()> {
        let put = async |number| {
            let key = format!("{PREFIX}{number:05}");
            let mut value = vec![0; 500];
            StdRng::seed_from_u64(number << 32 | numbers.start).fill_bytes(&mut value);
            let put = || async { Ok(client.put(key.clone(), value.clone()).await?.revision) };
            let revision = eventually("a put", put).await?;
            anyhow::Ok((Bytes::from(key), (revision, Some(Bytes::from(value)))))
        };
        let puts = stream::iter(numbers.clone()).map(put).buffer_unordered(50);
        self.0.extend(puts.try_collect::<Vec<_>>().await?);
        Ok(())
    }

    pub async fn delete(&mut self, client: &Client, number: u64) -> Result<()> {
        let key = Bytes::from(format!("{PREFIX}{number:05}"));
        let request = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let header = client.kv.clone().delete_range(request).await?.into_inner().header;
        self.0.insert(key, (header.context("a header")?.revision, None));
        Ok(())
    }

    /// The keys that a list does not have as they were acknowledged, with the revisions of their last changes.
    fn wrong_in(&self, list: &pb::RangeResponse) -> Vec<(&Bytes, i64)> {
        let found: BTreeMap<_, _> =
            list.kvs.iter().map(|kv| (&kv.key, (kv.mod_revision, &kv.value))).collect();
        let is_wrong = |(key, (revision, value)): &(&Bytes, &(i64, Option<Bytes>))| {
            found.get(key).copied() != value.as_ref().map(|value| (*revision, value))
        };
        self.0.iter().filter(is_wrong).map(|(key, (revision, _))| (key, *revision)).collect()
    }

    pub fn are_in(&self, list: &pb::RangeResponse) -> Result<()> {
        let wrong = self.wrong_in(list);
        ensure!(wrong.is_empty(), "{} keys are lost or wrong, such as {:?}", wrong.len(), wrong[0]);
        Ok(())
    }

    pub async fn are_served_by(&self, client: &Client) -> Result<()> {
        self.are_in(&eventually("a list", || async { Ok(client.list(PREFIX).await?) }).await?)
    }

    /// Salvages the directory of a stopped member, and compares the report with the snapshot. Returns the losses.
    pub async fn are_salvaged_from(&self, damaged: &Member) -> Result<Vec<String>> {
        let mut member = Member::prepare(Options::new(Program::ours()))?;
        let file = member.dir().join("salvaged.db");
        let before = content(&damaged.data_dir())?;
        let mut output = salvage(&damaged.data_dir(), &file, &[])?;
        let report = String::from_utf8(output.stdout.clone())?;
        let losses: Vec<&str> = report.lines().filter_map(|line| line.strip_prefix("lost: ")).collect();
        if !losses.is_empty() {
            ensure!(!output.status.success() && !file.exists(), "a loss needs no consent: {output:?}");
            output = salvage(&damaged.data_dir(), &file, &["--accept-loss"])?;
        }
        ensure!(output.status.success(), "{output:?}");
        is_unchanged(&damaged.data_dir(), &before)?;

        let output = member.restore(&Program::etcdutl(), &file).output()?;
        ensure!(output.status.success(), "{output:?}");
        member.start_again().await?;
        let list = member.connect().await?.list(PREFIX).await?;
        let revision = list.header.unwrap_or_default().revision;
        ensure!(report.contains(&format!("left: {} keys at revision {revision}\n", list.count)), "{report}");
        let is_named = |key: &Bytes| losses.contains(&format!("key \"{}\"", key.escape_ascii()).as_str());
        ensure!(!list.kvs.iter().any(|kv| is_named(&kv.key)), "it has a lost key: {report}");
        for (key, changed) in self.wrong_in(&list) {
            let is_reported = losses.iter().any(|loss| covers(loss, &Item::Key(key.clone()), changed));
            ensure!(is_reported, "{key:?} at {changed} is lost: {report}");
        }
        Ok(losses.iter().map(ToString::to_string).collect())
    }
}
