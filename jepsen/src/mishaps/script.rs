//! A script: the settings of a cluster, and the steps of a mishap.
//!
//! ```text
//!   cluster: 3 voters, old, TLS and users
//!   replace C by a member that starts late
//!   lose the disk of the leader
//!   expect: Quorate does well
//! ```
//!
//! The voters are called A to E, and A leads before the first step. L is the learner, and N is a new member. A step that
//! is not possible, such as the kill of a stopped member, does nothing. So every part of a script is a script too.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::kinds::{KINDS, Kind, Needs};
use super::verdict::Verdict;

/// The name of the learner.
pub const LEARNER: char = 'L';
/// The name of the member that a step may add.
pub const NEWCOMER: char = 'N';

/// A mishap.
#[derive(Debug, Clone, PartialEq)]
pub struct Script {
    /// The cluster before the first step.
    pub settings: Settings,
    /// The steps, in their order.
    pub steps: Vec<Step>,
    /// The worst verdict that is right for a stored script.
    pub(super) expected: Option<Verdict>,
}

/// The cluster before the first step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The number of voters.
    pub voters: usize,
    /// The features that are switched on.
    pub features: Vec<Feature>,
}

/// A feature of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The cluster also has a learner.
    Learner,
    /// The founder is gone, and the log is purged.
    Old,
    /// All connections use TLS, and clients must identify themselves.
    TlsAndUsers,
    /// Quorate's members have `--auto-membership`.
    AutoMembership,
    /// Quorate's members have an archive.
    Archive,
    /// A has founded the cluster alone, and the other voters were added one by one, as under kubeadm.
    Grown,
    /// The `--initial-cluster` of each voter names only that voter, as after `kubeadm upgrade`.
    ListsOfOne,
}

/// Each feature, its words in a script, and the share of random scripts that have it.
const FEATURES: [(Feature, &str, f64); 7] = [
    (Feature::Learner, "a learner", 0.15),
    (Feature::Old, "old", 0.25),
    (Feature::TlsAndUsers, "TLS and users", 0.25),
    (Feature::AutoMembership, "auto-membership", 0.25),
    (Feature::Archive, "an archive", 0.15),
    (Feature::Grown, "grown", 0.25),
    (Feature::ListsOfOne, "lists of one", 0.15),
];

/// One step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Step {
    pub(super) kind: &'static Kind,
    /// The members that the words of the kind call `{a}` and `{b}`.
    pub(super) roles: [Role; 2],
}

/// A member in a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The member that leads when the step begins, or else the last known leader.
    Leader,
    /// The member with this name.
    Named(char),
}

impl Script {
    /// The random script of a seed.
    pub fn draw(seed: u64) -> Script {
        let mut rng = StdRng::seed_from_u64(seed);
        let voters = *[1, 3, 3, 3, 3, 3, 3, 5].choose(&mut rng).expect("the list is not empty");
        let features = FEATURES.iter().filter(|(_, _, share)| rng.random_bool(*share));
        let settings = Settings { voters, features: features.map(|(feature, ..)| *feature).collect() };
        let kinds: Vec<&Kind> = KINDS.iter().filter(|kind| settings.allow(kind)).collect();
        let mut roles = settings.roles();
        roles.retain(|role| *role != Role::Named(NEWCOMER));
        let mut steps = Vec::new();
        for _ in 0..rng.random_range(2..=6) {
            let kind = *kinds.choose_weighted(&mut rng, |kind| kind.weight).expect("kinds have weights");
            let chosen = roles.sample_array(&mut rng).expect("there are a voter and the leader");
            steps.push(Step::new(kind, chosen));
            if kind.words.starts_with("add N") && !roles.contains(&Role::Named(NEWCOMER)) {
                roles.push(Role::Named(NEWCOMER));
            }
        }
        Script { settings, steps, expected: None }
    }

    /// The first random script from a seed on that has several voters and a step that harms a member, with only that step.
    pub fn draw_one_fault(seed: u64) -> Script {
        let mut rng = StdRng::seed_from_u64(seed);
        loop {
            let mut script = Script::draw(rng.random());
            script
                .steps
                .retain(|step| step.kind.harms_a_member() && !step.roles.contains(&Role::Named(NEWCOMER)));
            script.steps.truncate(1);
            if script.settings.voters > 1 && !script.steps.is_empty() {
                return script;
            }
        }
    }

    /// Reads a script from a file.
    ///
    /// # Errors
    /// If the file cannot be read, or is no script.
    pub fn read(file: &Path) -> Result<Script> {
        let text =
            std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        text.parse().with_context(|| file.display().to_string())
    }

    /// Returns true if a step has this condition.
    pub(super) fn needs(&self, needs: Needs) -> bool {
        self.steps.iter().any(|step| step.kind.needs == needs)
    }

    /// Returns true if this host joins as a learner, which only a step may promote.
    pub(super) fn has_learner(&self, name: char) -> bool {
        let adds_learner = self.steps.iter().any(|step| step.kind.words.starts_with("add N as a learner"));
        name == LEARNER || (name == NEWCOMER && adds_learner)
    }

    /// Returns true if the settings allow each step, and have each member that a step names.
    pub(super) fn is_valid(&self) -> bool {
        let roles = self.settings.roles();
        let is_valid = |step: &Step| {
            self.settings.allow(step.kind) && step.roles.iter().all(|role| roles.contains(role))
        };
        self.steps.iter().all(is_valid)
    }
}

impl Settings {
    /// Returns true if the feature is switched on.
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// The names of the voters, the learner and the newcomer.
    pub(super) fn names(&self) -> Vec<char> {
        let voters = ('A'..).take(self.voters);
        voters.chain(self.has(Feature::Learner).then_some(LEARNER)).chain([NEWCOMER]).collect()
    }

    fn roles(&self) -> Vec<Role> {
        self.names().into_iter().map(Role::Named).chain([Role::Leader]).collect()
    }

    fn allow(&self, kind: &Kind) -> bool {
        let has_peers = self.voters > 1 || self.has(Feature::Learner);
        match kind.needs {
            Needs::Nothing | Needs::Disks | Needs::Backups => true,
            Needs::Peers => has_peers,
            Needs::PlainPeers => has_peers && !self.has(Feature::TlsAndUsers),
            Needs::TlsPeers => has_peers && self.has(Feature::TlsAndUsers),
        }
    }
}

impl Step {
    /// Replaces each role that the words do not name by A, so that equal words mean equal steps.
    fn new(kind: &'static Kind, mut roles: [Role; 2]) -> Step {
        for (role, mark) in roles.iter_mut().zip(["{a}", "{b}"]) {
            if !kind.words.contains(mark) {
                *role = Role::Named('A');
            }
        }
        Step { kind, roles }
    }

    /// Finds the step with these words.
    fn parse(line: &str, settings: &Settings) -> Result<Step> {
        let roles = settings.roles();
        let pairs: Vec<[Role; 2]> = roles.iter().flat_map(|a| roles.iter().map(|b| [*a, *b])).collect();
        let mut steps = KINDS.iter().flat_map(|kind| pairs.iter().map(|roles| Step::new(kind, *roles)));
        let step = steps.find(|step| step.to_string() == line);
        let step = step.with_context(|| {
            let names: Vec<String> = roles.iter().map(Role::to_string).collect();
            let names = names.join(", ");
            format!("`{line}` is no step for the members {names}; `jepsen list` has the steps of mishaps")
        })?;
        ensure!(settings.allow(step.kind), "`{line}` needs {}", step.kind.needs.words());
        Ok(step)
    }
}

/// The words of all kinds of steps, with A and B as members.
pub fn examples() -> impl Iterator<Item = String> {
    KINDS.iter().map(|kind| Step::new(kind, [Role::Named('A'), Role::Named('B')]).to_string())
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster: {}", self.settings)?;
        self.steps.iter().try_for_each(|step| write!(f, "\n{step}"))
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} voter{}", self.voters, if self.voters == 1 { "" } else { "s" })?;
        let mut features = FEATURES.iter().filter(|(feature, ..)| self.has(*feature));
        features.try_for_each(|(_, words, _)| write!(f, ", {words}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b] = self.roles.map(|role| role.to_string());
        f.write_str(&self.kind.words.replace("{a}", &a).replace("{b}", &b))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Role::Leader => f.write_str("the leader"),
            Role::Named(name) => write!(f, "{name}"),
        }
    }
}

impl FromStr for Script {
    type Err = anyhow::Error;

    /// Ignores empty lines, and lines that begin with `#`.
    fn from_str(text: &str) -> Result<Script> {
        let text = text.trim_start_matches('\u{feff}');
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let settings = lines.next().and_then(|line| line.strip_prefix("cluster: "));
        let settings: Settings = settings.context("a script begins like `cluster: 3 voters`")?.parse()?;
        let mut script = Script { settings, steps: Vec::new(), expected: None };
        for line in lines {
            match line.strip_prefix("expect: ") {
                Some(verdict) => script.expected = Some(verdict.parse()?),
                None => script.steps.push(Step::parse(line, &script.settings)?),
            }
        }
        Ok(script)
    }
}

impl FromStr for Settings {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Settings> {
        let mut parts = text.split(',').map(str::trim);
        let voters = match parts.next() {
            Some("1 voter") => 1,
            Some("3 voters") => 3,
            Some("5 voters") => 5,
            _ => bail!("a cluster has `1 voter`, `3 voters` or `5 voters`"),
        };
        let feature = |part: &str| {
            let found = FEATURES.iter().find(|(_, words, _)| *words == part);
            let known = FEATURES.map(|(_, words, _)| words).join("`, `");
            found.map(|(feature, ..)| *feature).with_context(|| format!("`{part}` is none of `{known}`"))
        };
        Ok(Settings { voters, features: parts.map(feature).collect::<Result<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_random_script_is_valid_and_is_read_back() {
        for seed in 0..200 {
            let script = Script::draw(seed);
            assert!(script.is_valid(), "{script}");
            assert_eq!(script.to_string().parse::<Script>().unwrap(), script, "seed {seed}");
        }
    }

    #[test]
    fn random_scripts_have_each_kind_of_step() {
        let steps: Vec<Step> = (0..1000).flat_map(|seed| Script::draw(seed).steps).collect();
        for kind in KINDS {
            assert!(steps.iter().any(|step| step.kind == kind), "{}", kind.words);
        }
    }

    #[test]
    fn an_error_names_the_wrong_part() {
        for (text, part) in [
            ("kill A", "begins like"),
            ("cluster: 4 voters", "`3 voters`"),
            ("cluster: 3 voters, new", "`new`"),
            ("cluster: 3 voters\nkill D", "`kill D`"),
            ("cluster: 3 voters\nlet the certificate of A expire", "with `TLS and users`"),
        ] {
            let error = text.parse::<Script>().unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn each_stored_script_can_be_read_and_names_its_verdict() {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/mishaps/scripts")).unwrap();
        let texts: Vec<String> =
            files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        assert!(!texts.is_empty());
        for text in texts {
            let script: Script = text.parse().expect(&text);
            assert!(!script.steps.is_empty() && script.expected.is_some(), "{text}");
        }
    }
}
