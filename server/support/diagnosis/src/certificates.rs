//! Certificates that end: those of the members, of their CAs, of their clients, and of the observer.

use std::collections::BTreeMap;

use gotext::shell_word;
use proto::insight;

use crate::answers::RENEWAL;
use crate::text::time;
use crate::{Certificate, Cluster, Finding, Member, Severity};

const DAY: i64 = 86_400;
/// A certificate ends soon if it ends within this time, or within a fifth of its whole validity if that is shorter.
const CERTIFICATE_ENDS_SOON: i64 = 30 * DAY;
/// A certificate that ends within this time, or within a fiftieth of its whole validity, is a fault.
const CERTIFICATE_ENDS_NOW: i64 = 2 * DAY;
/// A program renews a certificate with a shorter validity by itself, and an old connection says nothing about its present one.
const CLIENT_VALIDITY_MIN: i64 = 7 * DAY;

const NEW_AUTHORITIES: &str = "server/docs/security.md#replace-the-cas";

/// Checks all certificates, except an ended one of the observer.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let now = cluster.unix_seconds;
    let mut findings = Vec::new();
    for member in &cluster.members {
        let certificates = member.certificates.value().into_iter().flatten();
        findings.extend(certificates.filter_map(|certificate| of_member(member, certificate, now)));
    }
    // While the observer's CA is valid, the members report it.
    let valid =
        cluster.certificates.iter().filter(|certificate| certificate.end >= now && !certificate.is_authority);
    findings.extend(valid.filter_map(|certificate| of_observer(certificate, now)));
    findings.extend(of_clients(cluster));
    findings
}

/// Reports the observer's certificate if it has ended. That explains why members do not answer, so it comes first.
pub fn ended_own(cluster: &Cluster) -> Vec<Finding> {
    let ended = cluster.certificates.iter().filter(|certificate| certificate.end < cluster.unix_seconds);
    ended.filter_map(|certificate| of_observer(certificate, cluster.unix_seconds)).collect()
}

fn of_member(member: &Member, certificate: &Certificate, now: i64) -> Option<Finding> {
    let label = member.label();
    let used_for = &certificate.used_for;
    let finding = if certificate.is_authority {
        let advice = "All certificates of this CA end with it, also renewed ones. Replace the CA, on the members and on their clients, \
                      as with `etcdutl pki replace-ca`.";
        ending(&format!("On {label}, the {used_for}"), certificate, advice, now)?.see(NEW_AUTHORITIES)
    } else {
        let advice = "Make new certificates, as with `etcdutl pki renew`, and copy them to its host. The member reads them without a restart.";
        ending(&format!("The certificate of {label} for the {used_for}"), certificate, advice, now)?
            .see(RENEWAL)
    };
    Some(finding.of(member))
}

fn of_observer(certificate: &Certificate, now: i64) -> Option<Finding> {
    if certificate.is_authority {
        let advice = "If the members have a new CA, give it to this client. Otherwise replace the CA.";
        return Some(ending("The CA of --cacert", certificate, advice, now)?.see(NEW_AUTHORITIES));
    }
    let advice = "Make a new certificate for this client.";
    Some(ending("The certificate of this client", certificate, advice, now)?.see(RENEWAL))
}

/// One finding for each certificate, however many members have seen it.
fn of_clients(cluster: &Cluster) -> Vec<Finding> {
    let reports = cluster.members.iter().filter_map(|member| member.health.value());
    let seen = reports.flat_map(|health| &health.client_certificates);
    let seen: BTreeMap<_, _> = seen.map(|it| ((it.end_unix_seconds, &it.r#use), it)).collect();
    seen.into_values().filter_map(|presented| of_client(cluster, presented)).collect()
}

fn of_client(cluster: &Cluster, presented: &insight::Certificate) -> Option<Finding> {
    let certificate = Certificate::from(presented);
    let is_own = cluster
        .certificates
        .iter()
        .any(|own| own.used_for == certificate.used_for && own.end == certificate.end);
    if is_own || certificate.end - certificate.begin < CLIENT_VALIDITY_MIN {
        return None;
    }
    let (_, when) = end_of(&certificate, cluster.unix_seconds)?;
    let client = match certificate.used_for.as_str() {
        "" => "A client without a name".to_owned(),
        name => format!("The client {name}"),
    };
    let place =
        if presented.address.is_empty() { String::new() } else { format!(" from {}", presented.address) };
    let fact = format!("{client} has connected{place} with a certificate that {when}");
    let advice = "Renew its certificate, and let it connect again.";
    // The client may have a new certificate for its next connection. So this is never a fault.
    Some(Finding::warning("client-certificate", fact, advice).see(RENEWAL))
}

/// The finding if a certificate ends soon, or has ended.
fn ending(subject: &str, certificate: &Certificate, advice: &str, now: i64) -> Option<Finding> {
    let (severity, when) = end_of(certificate, now)?;
    let file = &certificate.file;
    if file.is_empty() {
        return Some(Finding::new(severity, "certificate", format!("{subject} {when}"), advice));
    }
    let show = format!("openssl x509 -noout -subject -dates -in {}", shell_word(file));
    Some(Finding::new(severity, "certificate", format!("{subject} ({file}) {when}"), advice).run([&show]))
}

/// The urgency and the time of a certificate's end. `None`: it is far away.
fn end_of(Certificate { begin, end, .. }: &Certificate, now: i64) -> Option<(Severity, String)> {
    let left = end - now;
    let validity = end.saturating_sub(*begin);
    if left > CERTIFICATE_ENDS_SOON.min(validity / 5) {
        return None;
    }
    let when = match left {
        ..0 => format!("ended {} ago", time(-left as f64)),
        _ => format!("ends in {}", time(left as f64)),
    };
    let ends_now = left <= CERTIFICATE_ENDS_NOW.min(validity / 50);
    Some((if ends_now { Severity::Fault } else { Severity::Warning }, when))
}
