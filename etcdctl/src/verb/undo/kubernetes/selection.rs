//! Chooses the old state, and those of its keys that the target is about.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use etcdutl::incidents::{self, Incident};
use k8s::{Layout, Object, Owner, Place};

use super::survey::Survey;
use super::{ObjectName, Subject, Target, refuse};
use crate::verb::undo::Context;
use crate::verb::undo::rule::Rule;
use crate::verb::undo::source::{SourceError, State};

/// The input of the planner.
pub struct Selection<'a> {
    pub past: State<'a>,
    /// The plan has no other keys. It skips those that the old state lacks.
    pub keys: BTreeSet<Bytes>,
    /// Says which deletions the command has chosen.
    pub note: Option<String>,
}

struct Chooser<'a, 'b> {
    context: &'a Context<'a>,
    layout: &'b Layout,
    survey: &'b Survey<'b>,
    present: &'b State<'b>,
}

impl<'a> Selection<'a> {
    /// Refuses a past that is later than the plan, or of another cluster.
    pub async fn choose(
        context: &'a Context<'_>,
        subject: &Subject,
        survey: &Survey<'_>,
        present: &State<'_>,
    ) -> Result<Self, SourceError> {
        let chooser = Chooser { context, layout: &subject.layout, survey, present };
        match &subject.target {
            Target::Incident => chooser.incident().await,
            Target::Namespace(name) => chooser.namespace(name).await,
            Target::Object(name) => chooser.object(name).await,
        }
    }
}

impl<'a> Chooser<'a, '_> {
    async fn incident(&self) -> Result<Selection<'a>, SourceError> {
        let flags = self.context.flags;
        let revision = flags.rev.expect("without --rev, the command lists the incidents");
        let past = self.state(revision).await?;
        // With --until, the operator has chosen the limits, and need not hit the first deletion.
        let latest_begin = flags.until.unwrap_or(revision + 1);
        let is_chosen = |incident: &Incident| (revision + 1..=latest_begin).contains(&incident.revision());
        let Some(incident) = self.survey.incidents().into_iter().find(is_chosen) else {
            return refuse(format!(
                "no incident begins right after revision {revision}. This lists the incidents, each with its --rev:\n{}",
                self.context.commands.incidents()
            ));
        };
        let mut keys: BTreeSet<Bytes> =
            incident.deletions.iter().map(|deletion| deletion.key.clone()).collect();
        self.add_cascades(&past, &mut keys).await?;
        let uids: HashSet<&String> =
            incident.deletions.iter().filter_map(|deletion| deletion.uid.as_ref()).collect();
        let orphans = self.survey.record.orphans.iter();
        let survivors =
            orphans.filter(|(key, owner)| uids.contains(owner) && self.present.keys.contains_key(key));
        keys.extend(survivors.map(|(key, _)| key.clone()));
        let mut note = self.note(&incident);
        if incident.causes.len() > 1 {
            note += " If some of its deletions were deliberate, narrow the plan with --rev and --until, or use --k8s-object.";
        }
        Ok(Selection { past, keys, note: Some(note) })
    }

    /// Adds the objects that depend on these keys, and are gone. The history of a file may end in the middle of a cascade.
    async fn add_cascades(&self, past: &State<'_>, keys: &mut BTreeSet<Bytes>) -> Result<(), SourceError> {
        if past.is_of_cluster() {
            return Ok(());
        }
        let gone: Vec<&Bytes> =
            past.keys.keys().filter(|key| !self.present.keys.contains_key(*key)).collect();
        let mut waiting = Vec::new();
        for key in gone {
            let (Some(object), Some(place)) = (past.object(key).await?, self.layout.place(key)) else {
                continue;
            };
            waiting.push((key, place, object.uid().map(str::to_owned), object.owners()));
        }
        let mut uids = HashSet::new();
        loop {
            let follows = |(key, place, _, owners): &mut (&Bytes, Place<'_>, _, Vec<Owner>)| {
                keys.contains(*key)
                    || owners.iter().any(|owner| uids.contains(&owner.uid))
                    || self.layout.container_keys(*place).any(|key| keys.contains(key.as_bytes()))
            };
            let found: Vec<_> = waiting.extract_if(.., follows).collect();
            if found.is_empty() {
                return Ok(());
            }
            for (key, _, uid, _) in found {
                keys.insert(key.clone());
                uids.extend(uid);
            }
        }
    }

    async fn namespace(&self, name: &str) -> Result<Selection<'a>, SourceError> {
        let key = self.layout.namespace_key(name);
        let (past, note) = match self.given_state(|_| Ok(Some(key.clone()))).await? {
            Some(past) => (past, None),
            None => {
                let incident = self.likely_incident(name).await?;
                (self.state(incident.revision() - 1).await?, Some(self.note(&incident)))
            }
        };
        let revision = past.revision;
        let Some(old) = past.object(&key).await? else {
            return refuse(format!(
                "revision {revision} has no namespace {name}: choose one from before the deletion"
            ));
        };
        if old.uid().is_none() {
            return refuse(format!(
                "the Namespace {name} is encrypted or damaged, so undo cannot tell whether it is active"
            ));
        }
        if Rule::ActivePast.holds() && old.is_being_deleted() {
            return refuse(format!(
                "at revision {revision}, the deletion of {name} had begun: choose an earlier one"
            ));
        }
        let is_wanted =
            |key: &&Bytes| self.layout.place(key).is_some_and(|place| place.is_of_namespace(name));
        let keys = past.keys.keys().filter(is_wanted).cloned().collect();
        Ok(Selection { past, keys, note })
    }

    async fn object(&self, name: &ObjectName) -> Result<Selection<'a>, SourceError> {
        let find_in = |state: &State<'_>| -> Result<Option<String>, SourceError> {
            let key = name.find(self.layout, state.keys.keys().map(|key| &key[..]))?;
            Ok(key.map(|key| String::from_utf8_lossy(key).into_owned()))
        };
        let past = match self.given_state(find_in).await? {
            Some(past) => past,
            None => {
                let key =
                    name.find(self.layout, self.survey.deletions().map(|deletion| &deletion.key[..]))?;
                let Some(last) = self.survey.deletions().rfind(|deletion| Some(&deletion.key[..]) == key)
                else {
                    return self
                        .refuse_unknown(&format!("{name}: check its kind, its namespace and its name"))
                        .await;
                };
                self.state(last.begin - 1).await?
            }
        };
        let Some(key) = find_in(&past)? else {
            return refuse(format!(
                "revision {} has no {name}: check the name, and choose a revision from before the deletion",
                past.revision
            ));
        };
        Ok(Selection { past, keys: [key.into()].into(), note: None })
    }

    /// The state of `--rev`. Else the newest state of `--from`, if `find` gives the key of an active object in it.
    async fn given_state(
        &self,
        find: impl Fn(&State<'_>) -> Result<Option<String>, SourceError>,
    ) -> Result<Option<State<'a>>, SourceError> {
        if let Some(revision) = self.context.flags.rev {
            return self.state(revision).await.map(Some);
        }
        if self.context.file.is_none() {
            return Ok(None);
        }
        let newest = self.state(0).await?;
        let Some(key) = find(&newest)? else { return Ok(None) };
        let is_active = newest.object(&key).await?.is_some_and(|object| !object.is_being_deleted());
        Ok(is_active.then_some(newest))
    }

    async fn likely_incident(&self, name: &str) -> Result<Incident, SourceError> {
        let key = self.layout.namespace_key(name);
        let mut all = self.survey.incidents();
        incidents::rank_for_namespace(&mut all, key.as_bytes());
        // If somebody has created all objects again, the plan still shows how they differ.
        let is_wanted = |incident: &Incident| {
            incident.deletion_of(key.as_bytes()).is_some() || incident.missing().next().is_some()
        };
        match all.into_iter().find(is_wanted) {
            Some(incident) => Ok(incident),
            None => self.refuse_unknown(&format!("a namespace {name}, or of objects in it")).await,
        }
    }

    async fn refuse_unknown<T>(&self, subject: &str) -> Result<T, SourceError> {
        let Context { client, commands, revision, file, .. } = self.context;
        if file.is_some() {
            return refuse(format!(
                "the snapshot has neither the last state nor the deletion of {subject}. An older snapshot may have it"
            ));
        }
        let advice = commands.advice_without_history(client, *revision).await;
        refuse(format!("the history does not have the deletion of {subject}. {advice}"))
    }

    fn note(&self, incident: &Incident) -> String {
        format!(
            "The plan undoes the deletions that begin at revision {}: {}. The history begins at {}; an older mistake needs --from.",
            incident.revision(),
            self.survey.summarize(incident, 0).description,
            self.survey.oldest
        )
    }

    /// The old state at a revision. 0 means the newest one.
    async fn state(&self, revision: i64) -> Result<State<'a>, SourceError> {
        let past = self.context.past().state(self.layout.root().as_bytes(), revision).await?;
        self.context.check_order(past.revision)?;
        let system = self.layout.namespace_key("kube-system");
        let old = past.object(&system).await?;
        let live = self.present.object(&system).await?;
        if Rule::SameCluster.holds()
            && old.as_ref().and_then(Object::uid) != live.as_ref().and_then(Object::uid)
        {
            return refuse(
                "the old keys are of another Kubernetes cluster: its namespace kube-system has another UID"
                    .to_owned(),
            );
        }
        Ok(past)
    }
}
