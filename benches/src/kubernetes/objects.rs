//! Keys and values that look like the objects of Kubernetes, and compress like them.
//!
//! The pods of one workload share their specification. Each object has its own identifiers, and each version its own status.

use std::fmt::Write;
use std::sync::LazyLock;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const WORKLOADS: usize = 500;
const WORDS: &str = "access account address agent api audit backend batch bucket cache cert client cluster config \
    connection consumer data database debug default enabled endpoint event feature file format gateway group health host \
    http index interval key level limit listen log max memory metrics min mode name node path policy pool port prefix proxy \
    queue rate region replica request retry sample secret server service session shard size storage stream sync thread \
    timeout token topic trace url user version worker zone";

/// The resources, each with its own connections and watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The heartbeat of a node: 0.5 KB.
    Lease,
    /// 10 to 20 KB.
    Pod,
    /// 0.7 KB, with a time to live. API servers do not cache events.
    Event,
    /// 1.1 KB. It stands for all objects that rarely change.
    ConfigMap,
}

impl Kind {
    pub const ALL: [Self; 4] = [Self::Lease, Self::Pod, Self::Event, Self::ConfigMap];
    pub const CACHED: [Self; 3] = [Self::Lease, Self::Pod, Self::ConfigMap];

    /// The prefix of all keys, without the slash.
    pub fn folder(self) -> &'static str {
        ["/registry/leases", "/registry/pods", "/registry/events", "/registry/configmaps"][self as usize]
    }

    /// The order of the keys is unrelated to that of the numbers.
    pub fn key(self, number: usize) -> Bytes {
        let name: u32 = SmallRng::seed_from_u64(number as u64).random();
        format!("{}/team-{}/service-{}-{name:08x}-{number}", self.folder(), number % 50, number % WORKLOADS)
            .into()
    }

    /// A new version of an object.
    pub fn value(self, number: usize) -> Bytes {
        static SPECIFICATIONS: LazyLock<[Vec<String>; 4]> =
            LazyLock::new(|| Kind::ALL.map(|kind| (0..WORKLOADS).map(|at| kind.specification(at)).collect()));
        let uid: u128 = SmallRng::seed_from_u64(number as u64).random();
        let specification = &SPECIFICATIONS[self as usize][number % WORKLOADS];
        let mut value =
            format!("k8s\0\n\t\n\x02v1\x12{self:?}\x12service-{number}*${uid:032x}{specification}");
        for _ in 0..if self == Self::Pod { 6 } else { 0 } {
            write!(value, "containerd://{:032x}", rand::random::<u128>()).expect("a string grows");
        }
        write!(value, "{:016x}", rand::random::<u64>()).expect("a string grows");
        value.into()
    }

    /// Settings with names and values, and then `managedFields`, which repeats the names.
    fn specification(self, workload: usize) -> String {
        // The leases of all nodes have the same fields.
        let seed = if self == Self::Lease { 0 } else { workload * Self::ALL.len() + self as usize };
        let mut random = SmallRng::seed_from_u64(seed as u64);
        let words = Vec::from_iter(WORDS.split(' '));
        let len = [380, random.random_range(9_600..19_600), 580, 980][self as usize];
        let mut settings = String::new();
        let mut fields = String::from("FieldsV1:{\"f:spec\":{\"f:env\":{");
        while settings.len() + fields.len() < len {
            let mut phrase =
                |separator| Vec::from_iter(words.sample(&mut random, 3).copied()).join(separator);
            let name = phrase("_").to_uppercase();
            let text = phrase("-");
            let value = match random.random_range(0..8) {
                0 => format!("sha256:{:032x}{:032x}", random.random::<u128>(), random.random::<u128>()),
                1..3 => random.random::<u16>().to_string(),
                3..5 => format!("https://{text}.svc.cluster.local"),
                _ => text,
            };
            write!(settings, ":\n{}{name}\x12{}{value}", name.len(), value.len()).expect("a string grows");
            write!(fields, r#""k:{{\"name\":\"{name}\"}}":{{".":{{}},"f:name":{{}},"f:value":{{}}}},"#)
                .expect("a string grows");
        }
        settings + &fields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_have_their_sizes_and_change_with_each_version() {
        for (kind, sizes) in Kind::ALL.into_iter().zip([400..650, 9_900..20_200, 600..900, 1_000..1_300]) {
            for number in 0..WORKLOADS {
                let value = kind.value(number);
                assert!(sizes.contains(&value.len()), "{kind:?}: {}", value.len());
                assert_ne!(value, kind.value(number));
            }
        }
    }
}
