//! Describes an operation, and the cases in which it runs.

use std::fmt;

use anyhow::Result;
use futures::future::LocalBoxFuture;

use super::{Cost, Probe};

/// The memory budget of the cases in which the index does not fit. It is meant for about 80,000 keys.
pub(super) const SMALL_BUDGET: &str = "--memory-budget=32MiB";

/// Prepares the member, and measures the operation at a size.
pub(super) type Run = for<'a> fn(&'a mut Probe, u64) -> LocalBoxFuture<'a, Result<Cost>>;

/// How the result of an operation depends on the size.
#[derive(Clone, Copy)]
pub(crate) enum Yield {
    /// The size is that of the request, of the response, or of the data that the request must change or compare.
    Grows,
    /// The result stays, but the operation visits all data of this size, as in etcd.
    Scans,
    /// Each of N steps visits the results of the earlier steps, as in etcd.
    Accumulates,
    /// The size is that of data beside the operation.
    Stays,
}

/// The way from the user to the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interface {
    Grpc,
    Json,
    Http,
    Gateway,
    GrpcProxy,
    Etcdctl,
    Etcdutl,
    /// A start of the member, after a restore or a crash.
    Start,
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Grpc => "gRPC",
            Self::Json => "JSON",
            Self::Http => "HTTP",
            Self::Gateway => "gateway",
            Self::GrpcProxy => "grpc-proxy",
            Self::Etcdctl => "etcdctl",
            Self::Etcdutl => "etcdutl",
            Self::Start => "start",
        })
    }
}

/// The values of a case, and the memory for its index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Variant {
    SmallValues,
    LargeValues,
    /// Small values, and [`SMALL_BUDGET`] for our member. etcd has no such flag.
    SmallBudget,
}

/// One row of the table. It is displayed as its name.
#[derive(Clone, Copy)]
pub struct Case {
    /// `N` in the name stands for the size.
    name: &'static str,
    /// The size, before the scale and the seed change it.
    pub(super) usual: u64,
    pub(crate) result: Yield,
    pub(super) interface: Interface,
    pub(super) variant: Variant,
    pub(super) run: Run,
}

impl Case {
    /// True for a direct gRPC call with small values and the default memory budget.
    pub fn is_plain(&self) -> bool {
        self.interface == Interface::Grpc && self.variant == Variant::SmallValues
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.interface, self.name)?;
        match self.variant {
            Variant::SmallValues => Ok(()),
            Variant::LargeValues => f.write_str(", large values"),
            Variant::SmallBudget => f.write_str(", small budget"),
        }
    }
}

/// An operation with its cases. The first case has small values and no proxy.
pub(super) struct Operation(Vec<Case>);

impl Operation {
    pub(super) fn new(name: &'static str, usual: u64, result: Yield, run: Run) -> Self {
        Self(vec![Case {
            name,
            usual,
            result,
            interface: Interface::Grpc,
            variant: Variant::SmallValues,
            run,
        }])
    }

    /// Replaces gRPC by the interface that the function of the operation calls.
    pub(super) fn through(mut self, interface: Interface) -> Self {
        for case in &mut self.0 {
            case.interface = interface;
        }
        self
    }

    /// Adds a case with large values, at this usual size.
    pub(super) fn large_values(self, usual: u64) -> Self {
        self.with(Variant::LargeValues, usual)
    }

    /// Adds a case with a small memory budget, at this usual size.
    pub(super) fn small_budget(self, usual: u64) -> Self {
        self.with(Variant::SmallBudget, usual)
    }

    /// Repeats the cases so far through a proxy.
    pub(super) fn also_through(mut self, proxy: Interface) -> Self {
        let direct = self.0.iter().filter(|case| case.interface == Interface::Grpc);
        let proxied: Vec<Case> = direct.map(|case| Case { interface: proxy, ..*case }).collect();
        self.0.extend(proxied);
        self
    }

    /// Repeats the cases so far through each of the two proxies.
    pub(super) fn also_through_proxies(self) -> Self {
        self.also_through(Interface::Gateway).also_through(Interface::GrpcProxy)
    }

    pub(super) fn cases(self) -> Vec<Case> {
        self.0
    }

    fn with(mut self, variant: Variant, usual: u64) -> Self {
        self.0.push(Case { variant, usual, ..self.0[0] });
        self
    }
}

/// Describes an operation whose function is `async fn(&Probe, u64) -> Result<Cost>`, or takes `&mut Probe`.
macro_rules! operation {
    ($name:literal, $usual:literal, $result:ident, $run:expr) => {
        $crate::breadth::Operation::new($name, $usual, $crate::breadth::Yield::$result, |probe, size| {
            Box::pin(($run)(probe, size))
        })
    };
}
pub(super) use operation;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// The seed and `--only` find a case by its name.
    #[test]
    fn each_case_has_a_name_of_its_own() {
        let mut names = BTreeSet::new();
        for case in crate::breadth::cases() {
            assert!(names.insert(case.to_string()), "{case}");
        }
    }
}
