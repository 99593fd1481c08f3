package pods

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

const (
	// upgrade needs further flags.
	upgrade = "helm upgrade shop server/packaging/helm --reuse-values "
	members = "-l app.kubernetes.io/name=quorate"
	// cheapLogins saves CPU time, because the client logs in for each put.
	cheapLogins = " --set-string env.ETCD_BCRYPT_COST=4 "
)

// startKubernetes starts a control plane and two workers.
func startKubernetes(t *testing.T) {
	startHosts(t)
	hosts(t, "init")
	hosts(t, "join", "n2", "worker")
	hosts(t, "join", "n3", "worker")
	install(t, "HELM3_BIN", "helm3/helm")
	install(t, "HELM_BIN", "helm4/helm")
}

// release is the release `shop`, in a namespace of its own.
type release struct {
	shell
	namespace string
	// acknowledged has the keys that the cluster must have.
	acknowledged []string
	// failures has the errors of the puts that have failed.
	failures []string
}

// newRelease prepares a namespace, and a folder with the chart. The folder's `store` is /store in the pods of `withStore`.
func newRelease(t *testing.T, namespace string, helm int) *release {
	must(t, os.CopyFS(shared(namespace+"/server/packaging/helm"), os.DirFS("../../server/packaging/helm")))
	must(t, exec.Command("chmod", "-R", "a+rwX", shared(namespace)).Run())
	profile := fmt.Sprintf("cd /srv/%s; export PATH=/srv/helm%d:$PATH KUBECONFIG=$PWD/config", namespace, helm)
	r := &release{shell: shell{t, "n1", profile}, namespace: namespace}
	r.run(fmt.Sprintf(`install -m 600 /etc/kubernetes/admin.conf config; mkdir -m 777 store store/archive
		kubectl create namespace %[1]s; kubectl config set-context --current --namespace %[1]s`, namespace))
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := r.try("helm history shop || true; kubectl get pods,pvc -o wide; kubectl logs --prefix --tail=12 " + members)
			t.Log(logs)
		}
		r.run("kubectl delete namespace --wait=false " + namespace)
	})
	return r
}

// withStore returns the flags for a volume with backups.
func (r *release) withStore() string {
	return fmt.Sprintf(` --set-json 'volumes=[{"name": "store", "hostPath": {"path": "/srv/%s/store"}}]'`, r.namespace) +
		` --set-json 'volumeMounts=[{"name": "store", "mountPath": "/store"}]' `
}

func (r *release) block(text string, changes ...string) string {
	r.t.Helper()
	return block(r.t, "helm.md", text, append(changes, "IMAGE", image, "PASSWORD", "secret")...)
}

// restoreBlock returns a block of the guide for backups.
func (r *release) restoreBlock(text string, changes ...string) string {
	r.t.Helper()
	return block(r.t, "backups.md", text, changes...)
}

func (r *release) replicas() int {
	replicas, err := strconv.Atoi(r.run("kubectl get statefulset shop-etcd -o jsonpath={.spec.replicas}"))
	must(r.t, err)
	return replicas
}

// client connects anew through the Service for each put. It also tries without a password.
const client = `export ETCDCTL_DIAL_TIMEOUT=3s
for ((n = 0; ; n++)); do
	[ ! -e stop ] || exit 0
	export ETCDCTL_ENDPOINTS=$(<service):2379
	if etcdctl --user root:secret put k/$0/$n v >/dev/null 2>error; then echo k/$0/$n; else echo failed $(date +%T.%N) $(<error); fi
	[ $((n % 4)) != 0 ] || ! etcdctl --command-timeout=1s put open v >/dev/null 2>&1 || echo open
	sleep 0.25
done`

// findService tells the client the address of the Service, which changes at each install.
func (r *release) findService() {
	r.run("kubectl get service shop-etcd -o jsonpath={.spec.clusterIP} >service.new; mv service.new service")
}

// writing runs a step while the client writes.
func (r *release) writing(step func()) {
	r.findService()
	r.run("rm -f stop")
	command := exec.Command("./hosts", append(r.command(client), strconv.Itoa(len(r.acknowledged)))...)
	output, err := command.StdoutPipe()
	must(r.t, err)
	must(r.t, command.Start())
	defer func() {
		must(r.t, os.WriteFile(shared(r.namespace+"/stop"), nil, 0o644))
		for lines := bufio.NewScanner(output); lines.Scan(); {
			switch line := lines.Text(); {
			case line == "open":
				r.t.Error("a client has written without a password")
			case strings.HasPrefix(line, "failed"):
				r.failures = append(r.failures, line)
			default:
				r.acknowledged = append(r.acknowledged, line)
			}
		}
		must(r.t, command.Wait())
	}()
	step()
}

// settle waits until the cluster has its declared size: each pod is ready, up to date and a voter.
func (r *release) settle() {
	r.t.Helper()
	r.await(`set -- $(kubectl get statefulset shop-etcd -o jsonpath='{.spec.replicas} {.status.replicas} {.status.readyReplicas} {.status.updatedReplicas} {.metadata.generation} {.status.observedGeneration}')
		echo "$*"; [ "$*" = "$1 $1 $1 $1 $5 $5" ]
		[ -z "$(kubectl get pods ` + members + ` -o jsonpath={..deletionTimestamp})" ]
		list=$(kubectl exec shop-etcd-0 -- etcdctl member list); echo "$list"
		[ "$(wc -l <<<"$list") $(grep -c ', started, .*, false$' <<<"$list")" = "$1 $1" ]`)
}

// check waits for the declared size. Then all pods must be one cluster, with each acknowledged key.
func (r *release) check() {
	r.t.Helper()
	r.settle()
	key, replicas := fmt.Sprintf("k/check/%d", len(r.acknowledged)), r.replicas()
	r.await("kubectl exec shop-etcd-0 -- etcdctl put " + key + " v")
	r.acknowledged = append(r.acknowledged, key)
	for at := range replicas {
		keys := r.await(fmt.Sprintf("kubectl exec shop-etcd-%d -- etcdctl get --prefix --keys-only k/", at)) + "\n"
		var lost error
		for _, key := range r.acknowledged {
			if !strings.Contains(keys, key+"\n") {
				lost = errors.Join(lost, fmt.Errorf("pod %d lacks %s", at, key))
			}
		}
		must(r.t, lost)
	}
}

// waits checks that a pod logs this reason, and that no pod is ready.
func (r *release) waits(pod int, reason string) {
	r.t.Helper()
	r.await(fmt.Sprintf(`kubectl logs shop-etcd-%d | grep -F '%s'
		[ "$(kubectl get statefulset shop-etcd -o jsonpath={.status.readyReplicas})" = "" ]`, pod, reason))
}

// loseVolume deletes a claim and its pod, and waits until the claim is gone.
func (r *release) loseVolume(pod int) {
	claim := fmt.Sprintf("kubectl get pvc data-shop-etcd-%d --ignore-not-found -o jsonpath={.metadata.uid}", pod)
	old := r.run(claim)
	r.run(r.block("pvc/data-shop-etcd-1", "shop-etcd-1", fmt.Sprint("shop-etcd-", pod)))
	r.await(fmt.Sprintf(`[ "$(%s)" != %s ]`, claim, old))
}

// uninstall keeps the volumes, and writes values.yaml.
func (r *release) uninstall() {
	r.run("helm get values shop -o yaml >values.yaml; helm uninstall shop --wait; kubectl wait --for=delete --timeout=2m pods " + members)
}

// archived waits until the archive has the last acknowledged key.
func (r *release) archived() {
	r.t.Helper()
	key := r.acknowledged[len(r.acknowledged)-1]
	r.await("kubectl exec shop-etcd-0 -- etcdutl snapshot get file:///store/archive --to-time=now " + key + " | grep -x " + key)
}
