package pods

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// releasedChart names the chart of the last release for git.
const releasedChart = "da18c1c6:server/packaging/helm"

func TestChart(t *testing.T) {
	startKubernetes(t)
	for name, test := range map[string]func(*testing.T){
		"guide": guide, "tls": turnOnTLS, "reinstall": reinstallOnALostVolume, "from etcd": fromEtcd,
		"rescue of five": rescueFive,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}
}

func guide(t *testing.T) {
	r := newRelease(t, "guide", 4)
	r.run(r.block("kubectl create secret"))
	r.check()
	r.refused(upgrade+"--set name=other", "would start an empty cluster")
	r.run(r.block("replicas=5"))
	r.check()
	r.run(upgrade + "--set replicas=3 --wait" + r.withStore())
	r.loseVolume(1)
	r.check()
	r.run(r.block("/dev/stdout") + "\ncp backup.db store/a.db")
	saved := r.acknowledged

	t.Log("the majority is lost")
	r.run("kubectl scale statefulset shop-etcd --replicas=0; kubectl delete pvc data-shop-etcd-{0,1}; kubectl scale statefulset shop-etcd --replicas=3")
	r.waits(0, "this member has no data, and waits")
	r.refused(upgrade+"--set env.ETCD_FORCE_NEW_CLUSTER=true", "name one pod")
	r.run(r.block("survivor=shop-etcd-2"))
	r.check()

	t.Log("a restore with a typo founds no empty cluster")
	r.refused(upgrade+"--set restore.url=/store/a.db", "fills only new volumes")
	r.run(r.restoreBlock("helm get values") + "\n" + r.restoreBlock("restore.url=", "s3://bucket/a.db", "/store/typo.db", " --wait", ""))
	r.waits(0, "typo.db")
	r.run(upgrade + "--set restore.url=")
	r.waits(0, "shows an unfinished restore")

	t.Log("a restore keeps the spread, and survives a rollback")
	r.run(r.restoreBlock("helm get values") + "\n" + r.restoreBlock("restore.url=", "s3://bucket", "file:///store"))
	r.acknowledged = saved
	r.check()
	if nodes := r.run("kubectl get pods " + members + " -o jsonpath={..nodeName} | xargs -n 1 | sort -u"); len(strings.Fields(nodes)) != 3 {
		t.Error("the members run on", nodes)
	}
	r.run(upgrade + "--set restore.url=; helm rollback shop 1; kubectl delete pods " + members)
	r.check()
}

// rescueFive loses three of five volumes. So one pod beside the survivor still has its data.
func rescueFive(t *testing.T) {
	r := newRelease(t, "rescue", 4)
	r.run(r.block("kubectl create secret", " --wait", " --wait --set replicas=5"))
	r.check()
	r.run("kubectl scale statefulset shop-etcd --replicas=0; kubectl delete pvc data-shop-etcd-{0,1,2}; kubectl scale statefulset shop-etcd --replicas=5")
	for pod := range 3 {
		r.waits(pod, "this member has no data, and waits")
	}
	// The survivor is the pod with the highest term and entry.
	pods := strings.Fields(r.await(`for pod in shop-etcd-{3,4}; do
			end=$(kubectl logs $pod | grep -oP 'its log ends in term \K\d+ at entry \d+' | tail -n 1)
			echo $end $pod
		done | sort -V | awk 'NF == 5 { print $5; found++ } END { exit found != 2 }'`))
	survivor := pods[1]
	r.run(r.block("survivor=shop-etcd-2", "shop-etcd-2", survivor))
	r.check()
}

// TestUpkeep installs the chart of the last release, and upgrades it. Then it grows the volumes, and drains a node.
func TestUpkeep(t *testing.T) {
	startKubernetes(t)
	r := newRelease(t, "upkeep", 4)
	must(t, exec.Command("git", "-C", "../..", "archive", "--output", shared("upkeep/released.tar"), releasedChart).Run())
	r.run("mkdir released; tar -C released -xf released.tar")
	r.run(r.block("kubectl create secret", "server/packaging/helm", "released", " --wait", " --wait"+cheapLogins))
	r.check()
	// The volumes of these hosts are folders, so the claims change and no disk does.
	r.run(`kubectl patch storageclass local -p '{"allowVolumeExpansion": true}'`)
	node := r.run("kubectl get pods " + members + " -o jsonpath={..nodeName} | xargs -n 1 | grep -vx n1 | head -n 1")
	r.writing(func() {
		r.run(upgrade + "--wait")
		r.settle()
		r.run(r.block("persistence.size=16Gi"))
		r.settle()
		r.run(r.block("kubectl drain", "NODE", node))
		r.run("kubectl uncordon " + node)
		r.settle()
	})
	r.check()
	if len(r.failures) != 0 {
		t.Errorf("%d requests have passed, and these have failed:\n%s", len(r.acknowledged), strings.Join(r.failures, "\n"))
	}
	sizes := r.run("kubectl get statefulset,pvc -o jsonpath={..requests.storage}")
	if sizes != "16Gi 16Gi 16Gi 16Gi" {
		t.Error("the template and the claims request", sizes)
	}
}

func turnOnTLS(t *testing.T) {
	r := newRelease(t, "tls", 3)
	r.run("kubectl label namespace tls pod-security.kubernetes.io/enforce=restricted\n" + r.block("kubectl create secret"))
	r.check()
	t.Log("the hook runs before its Secret exists")
	r.run(`helm template shop server/packaging/helm --set tls.clientSecret=later,auth.secret=later,image=` + image + ` -s templates/hooks.yaml |
		kubectl create -f - -o name | xargs kubectl wait --for=condition=complete --timeout=4m
		kubectl delete jobs --all`)
	r.run(`for name in clients peers; do
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=$name -keyout ca.key -out ca.crt -config /dev/null \
			-addext basicConstraints=critical,CA:TRUE
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=pods -keyout tls.key -out tls.crt -config /dev/null \
			-CA ca.crt -CAkey ca.key -addext 'subjectAltName=DNS:*.shop-etcd-headless.tls.svc.cluster.local'
		kubectl create secret generic $name --from-file={ca.crt,tls.crt,tls.key}
	done`)
	r.run(upgrade + "--set tls.clientSecret=clients,tls.peerSecret=peers --wait")
	r.check()
	r.refused(upgrade+"--set tls.peerSecret=", "cannot reach the running ones")
	r.loseVolume(0)
	r.check()
	r.uninstall()
	r.run("helm install shop server/packaging/helm -f values.yaml --set tls.peerSecret=")
	r.check()
}

// reinstallOnALostVolume once gave an empty cluster beside the old one.
func reinstallOnALostVolume(t *testing.T) {
	r := newRelease(t, "reinstall", 3)
	r.run(r.block("kubectl create secret"))
	r.check()
	r.uninstall()
	r.run("kubectl delete pvc data-shop-etcd-0; helm install shop server/packaging/helm -f values.yaml --set replicas=1 --no-hooks")
	r.waits(0, "forbids a new cluster")
	r.run(upgrade + "--set replicas=3; kubectl delete pod shop-etcd-0")
	r.check()
}

func fromEtcd(t *testing.T) {
	r := newRelease(t, "from-etcd", 4)
	install := "helm install shop server/packaging/helm --wait --set image=registry.k8s.io/etcd:3.6.5-0"
	put := `etcdctl --endpoints $(<service):2379 put k/etcd v`
	hasVersion := `kubectl get --raw /api/v1/namespaces/%s/pods/shop-etcd-%d:2379/proxy/version | grep '"etcdcluster":"3\.[1-9]'`
	start := func() {
		r.run(install)
		r.findService()
		r.await(put)
		// CoreDNS remembers missing names. So two pods may accept writes long before all have agreed on the cluster's version.
		for at := range 3 {
			r.await(fmt.Sprintf(hasVersion, r.namespace, at))
		}
		r.acknowledged = []string{"k/etcd"}
	}
	t.Log("one member at a time")
	start()
	r.run(upgrade + "--set image=" + image + ",env.ETCD_ADOPT_REVERSIBLY=true --wait")
	r.settle()
	r.await("kubectl exec shop-etcd-0 -- etcdctl finish-adoption --yes")
	r.check()
	r.run(r.restoreBlock("helm get values"))

	t.Log("all at once, as from another chart")
	start()
	r.uninstall()
	r.run(install + ",image=" + image + ",env.ETCD_ADOPT=true")
	r.check()
}

// TestRollouts lets the client connect anew for each request. It logs the time of a rollout, with etcd in the same chart too.
func TestRollouts(t *testing.T) {
	startKubernetes(t)
	rollouts := func(r *release, name string) {
		for range 5 {
			began := time.Now()
			r.run(upgrade + "--set-string podAnnotations.round=$RANDOM --no-hooks; kubectl rollout status statefulset shop-etcd")
			t.Log(name, "rolls out in", time.Since(began).Round(time.Second))
		}
	}
	r := newRelease(t, "rollouts", 4)
	r.run(r.block("kubectl create secret", " --wait", " --wait"+cheapLogins))
	r.check()
	r.writing(func() { rollouts(r, "Quorate") })
	r.check()
	if len(r.failures) != 0 {
		t.Errorf("%d requests have passed, and these have failed:\n%s", len(r.acknowledged), strings.Join(r.failures, "\n"))
	}
	r.uninstall()
	etcd := newRelease(t, "etcd", 4)
	etcd.run("helm install shop server/packaging/helm --wait --set image=registry.k8s.io/etcd:3.6.5-0")
	rollouts(etcd, "etcd")
}
