//! The findings and the ends of certificates, as metrics. No label has a name of a key, a user or a file.

use diagnosis::{CHECKS, Cluster, Finding, Severity, diagnose};
use node::insight::INSIGHT;
use observe::hidden;
use observe::metrics::METRICS;

/// Counts the findings. Before the first examination there is no series, because 0 would mean that nothing was found.
pub(super) fn update_findings(cluster: &Cluster) {
    let findings = diagnose(cluster);
    for check in CHECKS {
        for (severity, label) in [(Severity::Fault, "fault"), (Severity::Warning, "warning")] {
            let fits = |finding: &&Finding| finding.check == check && finding.severity == severity;
            let number = findings.iter().filter(fits).count();
            METRICS.own.findings.with_label_values(&[check, label]).set(number as i64);
        }
    }
    METRICS.own.examined.set(cluster.unix_seconds);
}

/// Sets the ends of this member's certificates, and of those that its clients present.
pub fn update_certificates() {
    let own = &METRICS.own;
    own.certificate_end.reset();
    for certificate in &INSIGHT.condition.lock().certificates {
        own.certificate_end.with_label_values(&[&certificate.r#use]).set(certificate.end_unix_seconds);
    }
    own.client_certificate_end.reset();
    // Of two certificates with one name, the one that ends first is set last.
    for certificate in INSIGHT.client_certificates.first_to_end().iter().rev() {
        let client = hidden::name(certificate.r#use.as_bytes());
        own.client_certificate_end.with_label_values(&[&client]).set(certificate.end_unix_seconds);
    }
}
