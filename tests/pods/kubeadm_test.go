package pods

import (
	"fmt"
	"strings"
	"testing"
)

// stacked is a control plane on three hosts. Each step leaves a Secret, and all of them must stay.
type stacked struct {
	t       *testing.T
	secrets int
}

func startStacked(t *testing.T, configuration string) *stacked {
	startHosts(t)
	s := &stacked{t: t}
	t.Cleanup(func() {
		for _, host := range allHosts {
			if t.Failed() {
				log, _ := s.on(host).try("tail -n 25 /var/log/pods/*_etcd-*/etcd/*.log")
				t.Log(host, log)
			}
		}
	})
	hosts(t, "init", configuration)
	hosts(t, "join", "n2")
	hosts(t, "join", "n3")
	s.check(3)
	return s
}

func (s *stacked) block(text string, changes ...string) string {
	s.t.Helper()
	return block(s.t, "kubernetes.md", text, changes...)
}

func (s *stacked) migration(text string) string {
	s.t.Helper()
	return block(s.t, "migrate.md", text)
}

func (s *stacked) restore(text string, changes ...string) string {
	s.t.Helper()
	return block(s.t, "backups.md", text, changes...)
}

func (s *stacked) on(host string) shell {
	return shell{s.t, host, s.block("export ETCDCTL_CACERT", "etcdctl endpoint health --cluster", "")}
}

// check waits for this number of healthy voters, and writes and counts the Secrets.
func (s *stacked) check(voters int) {
	s.t.Helper()
	n1 := s.on("n1")
	n1.await(fmt.Sprintf(`[ $(etcdctl member list | grep -c ', started, .*, false$') = %d ]; etcdctl endpoint health --cluster`, voters))
	s.secrets++
	n1.await(fmt.Sprintf("kubectl create secret generic s%d --dry-run=client -o yaml | kubectl --request-timeout=20s apply -f -", s.secrets))
	if found := n1.await("kubectl get secrets -o name"); len(strings.Fields(found)) != s.secrets {
		s.t.Fatal("a Secret is lost:", found)
	}
	if alarms := n1.await("etcdctl alarm list"); alarms != "" {
		s.t.Fatal(alarms)
	}
}

// runsQuorate fails unless the member of this host is Quorate now.
func (s *stacked) runsQuorate(host string) {
	s.t.Helper()
	s.on(host).run("curl -sf 127.0.0.1:2381/metrics | grep -c ^quorate_")
}

func (s *stacked) lead(host string) {
	s.on("n1").await(`ETCDCTL_ENDPOINTS=https://10.77.0.1:2379,https://10.77.0.2:2379,https://10.77.0.3:2379 \
		etcdctl move-leader $(etcdctl member list | grep ", ` + host + `," | cut -d, -f1)`)
}

// upgrade runs kubeadm on n2, and checks that its member has this image afterwards.
func (s *stacked) upgrade(kubeadm, wanted string) {
	s.t.Helper()
	s.on("n2").run(kubeadm + " upgrade node phase control-plane && grep 'image: " + wanted + "' /etc/kubernetes/manifests/etcd.yaml")
	s.check(3)
	s.runsQuorate("n2")
}

func TestKubeadmCluster(t *testing.T) {
	s := startStacked(t, block(t, "kubernetes.md", "  local:\n        imageRepository"))
	n1, n2, n3 := s.on("n1"), s.on("n2"), s.on("n3")
	for _, host := range allHosts {
		s.runsQuorate(host)
	}

	t.Log("kill the leader, and renew its certificates")
	s.lead("n2")
	n2.run("kill -KILL $(pgrep -x etcd); kubeadm certs renew all")
	s.check(3)

	t.Log("upgrade Quorate with kubeadm 1.34")
	hosts(t, "load", "localhost/quorate/etcd:v1.0.0", variable(t, "IMAGE_ARCHIVE"))
	n1.run(s.block("kubeadm-config", "v1.0.0-rc.3", "v1.0.0"))
	s.upgrade("kubeadm", "localhost/quorate/etcd:v1.0.0")

	t.Log("replace a dead member")
	n3.run("mv /etc/kubernetes/manifests/etcd.yaml /root; kill -KILL $(pgrep -x etcd)")
	n1.await(`etcdctl doctor | grep -F 'kubernetes.md#replace-a-dead-member'`)
	n1.await(s.block("node=cp3", "cp3", "n3"))
	n3.run("kubeadm reset --force")
	hosts(t, "join", "n3")
	s.check(3)

	t.Log("reset the leader's host")
	s.lead("n3")
	n3.run("kubeadm reset --force")
	s.check(2)
	n1.run("kubectl delete node n3")

	t.Log("lose the majority")
	n2.run("mv /etc/kubernetes/manifests/etcd.yaml /root; while pgrep -x etcd; do sleep 1; done")
	n1.run(s.block("--force-new-cluster"))
	s.check(1)
	// The kubelet may still restart kube-apiserver, whose probes failed while the majority was lost.
	n1.await("kubectl delete node n2 --ignore-not-found")
	n2.run("kubeadm reset --force; rm -rf /var/lib/etcd")
	hosts(t, "join", "n2")
	hosts(t, "join", "n3")
	s.check(3)

	t.Log("upgrade Quorate with kubeadm 1.37, which opens each entry of the directory")
	install(t, "KUBEADM_BIN", "kubeadm")
	hosts(t, "load", "localhost/quorate/etcd:v1.0.1", variable(t, "IMAGE_ARCHIVE"))
	n1.run(s.block("kubeadm-config", "v1.0.0-rc.3", "v1.0.1"))
	// This kubeadm manages no Kubernetes 1.34, so those programs get its version as their tag.
	n2.run("for name in kube-{apiserver,controller-manager,scheduler}; do ctr -n k8s.io images tag registry.k8s.io/$name:v1.3{4,7}.3; done")
	n1.run("kubectl -n kube-system get configmap kubeadm-config -o yaml | sed s/v1.34.3/v1.37.3/ | kubectl replace -f -")
	s.upgrade("/srv/kubeadm", "localhost/quorate/etcd:v1.0.1")
}

func TestKubeadmMove(t *testing.T) {
	s := startStacked(t, "")
	move := func(host string) {
		t.Log("move", host)
		s.on(host).run(s.migration("--adopt-reversibly") + "\n" + s.migration("grep ^quorate_"))
		s.runsQuorate(host)
	}
	move("n3")
	s.check(3)
	t.Log("go back")
	s.on("n3").run(s.migration("--timeout=2m"))
	s.check(3)
	for _, host := range allHosts {
		move(host)
	}
	s.check(3)
	s.on("n1").run(s.migration("    etcdctl finish-adoption") + "\n" + s.block("kubeadm-config"))
	s.upgrade("kubeadm", image)
}

func TestKubeadmMoveBySnapshot(t *testing.T) {
	s := startStacked(t, "")
	everywhere := func(script string) {
		for _, host := range allHosts {
			s.on(host).run(script)
		}
	}
	everywhere(s.restore("mkdir -p /root/stopped"))
	s.on("n1").run("etcdctl snapshot save /root/backup.db\ncp /root/backup.db /srv")
	everywhere("cp /srv/backup.db /root\n" + s.restore("mv -T /var/lib/etcd /var/lib/etcd.old"))
	everywhere(s.restore("all=cp1", "cp1", "n1", "cp2", "n2", "cp3", "n3", "10.0.0.", "10.77.0."))
	everywhere(s.migration("cp /root/stopped/etcd.yaml"))
	// The blocks end with a check that the reader repeats.
	everywhere(s.restore("until all members are healthy", "etcdctl", ":"))
	s.on("n1").await("etcdctl endpoint health --cluster")
	everywhere(s.restore("until it prints ok", "kubectl", ":"))
	s.check(3)
	s.runsQuorate("n1")
}
