//! The place where the members run. The findings are written for systemd, and get the commands and guides of other places here.

use crate::answers::{DEAD_MEMBER, LOG, NO_MAJORITY, NO_MEMBER, START};
use crate::{Cluster, Finding, GUIDES, Member};

/// The folder in which kubeadm keeps the certificates of its members.
const KUBEADM_CERTIFICATES: &str = "/etc/kubernetes/pki/etcd/";

/// Replaces the commands and the guide of a finding, if its member runs in a pod.
pub fn adapt(cluster: &Cluster, finding: &mut Finding) {
    let member = cluster.members.iter().find(|member| member.label() == finding.member);
    let mut certificates = cluster
        .members
        .iter()
        .filter_map(|member| member.certificates.value())
        .flatten()
        .chain(&cluster.certificates);
    let (log, start, guides) = match member.or(cluster.members.first()).and_then(pod_of_chart) {
        Some((pod, namespace)) => (
            format!("kubectl -n {namespace} logs {pod} --tail=50"),
            format!("kubectl -n {namespace} describe pod {pod}"),
            [
                "server/docs/helm.md#a-volume-is-lost",
                "server/docs/helm.md#the-majority-is-lost",
                "server/docs/backups.md#restore-under-helm",
            ],
        ),
        None if certificates.any(|it| it.file.starts_with(KUBEADM_CERTIFICATES)) => (
            "tail -n 50 /var/log/pods/kube-system_etcd-*/etcd/*.log".to_owned(),
            "systemctl start kubelet".to_owned(),
            [
                "server/docs/kubernetes.md#replace-a-dead-member",
                "server/docs/kubernetes.md#the-majority-is-lost",
                "server/docs/kubernetes.md#no-member-runs",
            ],
        ),
        None => return,
    };
    for command in &mut finding.commands {
        match command.as_str() {
            LOG => command.clone_from(&log),
            START => command.clone_from(&start),
            _ => {}
        }
    }
    if let Some(at) = [DEAD_MEMBER, NO_MAJORITY, NO_MEMBER].iter().position(|it| finding.guide.ends_with(it))
    {
        finding.guide = format!("{GUIDES}/{}", guides[at]);
    }
}

/// The pod and the namespace in an address such as `shop-etcd-0.shop-etcd-headless.shop.svc.cluster.local:2379`.
fn pod_of_chart(member: &Member) -> Option<(&str, &str)> {
    let is_name = |text: &str| {
        text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    member.peer_urls.iter().chain([&member.endpoint]).find_map(|url| {
        let parts: Vec<&str> = url.rsplit('/').next()?.split(['.', ':']).collect();
        let [pod, service, namespace, "svc", ..] = parts[..] else { return None };
        (service.ends_with("-headless") && is_name(pod) && is_name(namespace)).then_some((pod, namespace))
    })
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;

    use crate::{Certificate, Cluster, Fact, Finding, Member, State, diagnose};

    /// The finding about the second of three members, which is down.
    fn finding(host: &str, certificate: &str) -> Finding {
        let member = |id: u64| {
            let peer_ur_ls = vec![format!("https://{}:2380", host.replace('N', &id.to_string()))];
            let listed = pb::Member { id, name: format!("n{id}"), peer_ur_ls, ..Default::default() };
            let status = pb::StatusResponse { leader: 1, ..Default::default() };
            let mut member = Member::new(&listed, Fact::known(status, 0.0));
            if id == 2 {
                member.lose_status(State::NotRunning, "connection refused");
            }
            member
        };
        let own = Certificate { file: certificate.into(), end: 1 << 40, ..Certificate::default() };
        let members = [1, 2, 3].map(member).into();
        diagnose(&Cluster { members, certificates: vec![own], ..Cluster::default() }).remove(0)
    }

    #[test]
    fn commands_and_guides_fit_the_place() {
        let chart = finding("a-etcd-N.a-etcd-headless.shop.svc.cluster.local", "");
        assert_eq!(chart.commands[1], "kubectl -n shop logs a-etcd-2 --tail=50");
        assert!(chart.guide.ends_with("helm.md#a-volume-is-lost"), "{chart:?}");
        let kubeadm = finding("10.0.0.N", "/etc/kubernetes/pki/etcd/server.crt");
        assert_eq!(kubeadm.commands[0], "systemctl start kubelet");
        assert!(kubeadm.guide.ends_with("kubernetes.md#replace-a-dead-member"), "{kubeadm:?}");
        for host in ["10.0.0.N", "$(reboot).a-headless.shop.svc"] {
            assert!(finding(host, "/etc/etcd/client.crt").commands[1].starts_with("journalctl"));
        }
    }
}
