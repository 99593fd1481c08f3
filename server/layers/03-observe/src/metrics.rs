//! All metrics of the process, with etcd's names.
//!
//! There is one registry, [`METRICS`]. Each metric is a typed field in one of the groups. So counting is one atomic
//! addition, and a misspelled name does not compile. Some gauges have names that end with `_total`, because etcd named
//! them so and dashboards use these names.

#[macro_use]
mod declare;
pub mod grpc;
mod network;
mod own;
pub mod process;
mod server;
mod storage;

use std::sync::LazyLock;

use prometheus::{Encoder, Registry, TextEncoder};

pub use self::grpc::Grpc;
pub use self::network::Network;
pub use self::own::Own;
pub use self::process::Process;
pub use self::server::Server;
pub use self::storage::{CompactionObserver, Storage};

/// The metrics of this process.
pub static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);

/// All groups of metrics, and their registry.
pub struct Metrics {
    registry: Registry,
    /// Elections, proposals, requests, health.
    pub server: Server,
    /// Log, disk, key space, leases.
    pub storage: Storage,
    /// Bytes and failures of connections.
    pub network: Network,
    /// Metrics that only this server has.
    pub own: Own,
    /// Metrics for each gRPC method.
    pub grpc: Grpc,
    /// The kernel's data about the process. It is read when the metrics are requested.
    pub process: Process,
}

impl Metrics {
    fn new() -> Metrics {
        let registry = Registry::new();
        let metrics = Metrics {
            server: Server::register(&registry),
            storage: Storage::register(&registry),
            network: Network::register(&registry),
            own: Own::register(&registry),
            grpc: Grpc::register(&registry),
            process: Process::register(&registry),
            registry,
        };
        metrics.server.with_known_labels();
        metrics.network.with_known_labels();
        metrics.process.with_known_labels();
        metrics
    }

    /// All metrics in Prometheus' text format.
    pub fn render(&self) -> Vec<u8> {
        self.process.refresh();
        let mut text = Vec::with_capacity(256 << 10);
        TextEncoder::new()
            .encode(&self.registry.gather(), &mut text)
            .expect("registered metrics have names, and writing to a Vec never fails");
        text
    }

    /// Adds the latency histograms for `--metrics=extensive`.
    pub fn extend(&self) {
        self.grpc.with_latencies(&self.registry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The golden file contains names, types and labels, without values. To accept a change:
    /// `UPDATE_GOLDEN=1 cargo test -p observe golden`.
    #[test]
    fn names_are_golden() {
        let metrics = Metrics::new();
        let mut names: Vec<String> = metrics
            .registry
            .gather()
            .iter()
            .map(|family| {
                let mut labels: Vec<&str> =
                    family.get_metric()[0].get_label().iter().map(|l| l.name()).collect();
                labels.sort_unstable();
                format!("{} {:?} {}", family.name(), family.get_field_type(), labels.join(","))
            })
            .map(|line| line.trim_end().to_owned())
            .collect();
        names.sort();
        let names = names.join("\n") + "\n";
        base::golden::assert_equals("testdata/metrics.txt", &names);
    }

    /// Dashboards subtract series from each other. So series that are still 0 must exist, too.
    #[test]
    fn every_grpc_series_exists_from_the_start() {
        let text = String::from_utf8(Metrics::new().render()).unwrap();
        let series = |name: &str| text.lines().filter(|line| line.starts_with(&format!("{name}{{"))).count();
        assert_eq!(series("grpc_server_started_total"), 45);
        assert_eq!(series("grpc_server_handled_total"), 45 * 17);
        assert!(text.contains(
            "grpc_server_started_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 0"
        ));
    }

    #[test]
    fn the_process_metrics_have_values() {
        let text = String::from_utf8(Metrics::new().render()).unwrap();
        for name in ["process_resident_memory_bytes", "process_open_fds", "process_start_time_seconds"] {
            let line = text.lines().find(|line| line.starts_with(&format!("{name} "))).expect(name);
            let value: f64 = line.rsplit(' ').next().unwrap().parse().unwrap();
            assert!(value > 0.0, "{line}");
        }
    }
}
