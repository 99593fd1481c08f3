package kube

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// undoSite has a member with an archive, an apiserver that encrypts Secrets, and a controller manager with all controllers.
// No kubelet runs the pods.
type undoSite struct {
	*site
	archive string
	manager *process
}

const encryption = `{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [{"resources": ["secrets"],
	"providers": [{"aesgcm": {"keys": [{"name": "key1", "secret": "c2VjcmV0IG9mIDE2IGJ5dA=="}]}}]}]}`

func startUndoSite(t *testing.T) *undoSite { return startUndoSiteWith(t, encryption) }

// startUndoSiteWith takes the configuration of the encryption. Without one, nothing is encrypted.
func startUndoSiteWith(t *testing.T, encryption string) *undoSite {
	w := newWorld(t)
	s := &undoSite{site: &site{cluster: &cluster{world: w}, programs: binary(t, "SOFTWARE_DIR")}, archive: "file://" + t.TempDir()}
	w.etcd = w.member(t, binary(t, "ETCD_BIN"), "data", w.url, w.peer)
	w.etcd.args = append(w.etcd.args, "--archive="+s.archive, "--archive-interval=500ms")
	w.members = []*process{w.etcd}
	w.etcd.start(t)
	s.admin = w.dial(t, []string{w.url})
	t.Cleanup(func() { s.admin.Close() })

	flags := []string{"--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"}
	if encryption != "" {
		write(t, s.file("encryption.yaml"), []byte(encryption))
		flags = append(flags, "--encryption-provider-config="+s.file("encryption.yaml"))
	}
	t.Setenv("APISERVER_BIN", s.program("kube-apiserver"))
	s.startAPIServer(t, []string{w.url}, flags...)
	kubeconfig := s.kubeconfig(t)
	s.manager = s.launch(t, "manager", s.program("kube-controller-manager"), "--kubeconfig="+kubeconfig, "--secure-port=0",
		"--service-account-private-key-file="+s.file("sa.key"), "--root-ca-file="+s.file("ca.crt"))

	must(t, os.Mkdir(s.file("bin"), 0o700))
	for name, variable := range map[string]string{"etcdctl": "ETCDCTL_BIN", "etcdutl": "ETCDUTL_BIN", "kubectl": "KUBECTL_BIN", "helm": "HELM_BIN"} {
		must(t, os.Symlink(binary(t, variable), filepath.Join(s.file("bin"), name)))
	}
	t.Setenv("PATH", s.file("bin")+":"+os.Getenv("PATH"))
	t.Setenv("KUBECONFIG", kubeconfig)
	t.Setenv("KUBECACHEDIR", s.file("cache"))
	t.Setenv("HELM_CACHE_HOME", s.file("cache"))
	t.Setenv("ETCDCTL_ENDPOINTS", w.url)
	t.Setenv("ETCDCTL_CACERT", s.file("ca.crt"))
	t.Setenv("ETCDCTL_CERT", s.file("client.crt"))
	t.Setenv("ETCDCTL_KEY", s.file("client.key"))
	s.await(t, "kubectl get serviceaccount default")
	return s
}

// try runs a line of bash, and returns its standard output.
func (s *undoSite) try(line string) (string, error) {
	var stderr strings.Builder
	command := exec.Command("bash", "-eo", "pipefail", "-c", line)
	command.Dir = s.dir
	command.Stderr = &stderr
	text, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s%s", line, err, text, &stderr)
	}
	return strings.TrimSpace(string(text)), nil
}

func (s *undoSite) shell(t *testing.T, line string) string {
	t.Helper()
	text, err := s.try(line)
	must(t, err)
	return text
}

// await repeats a line until it succeeds.
func (s *undoSite) await(t *testing.T, line string) {
	t.Helper()
	eventually(t, "a command succeeds", func() error {
		_, err := s.try(line)
		return err
	})
}

// create creates the objects of YAML documents.
func (s *undoSite) create(t *testing.T, documents ...string) {
	t.Helper()
	text := strings.ReplaceAll(strings.Join(documents, "\n---\n"), "\t", " ")
	// Without the first line, kubectl takes the braces for JSON.
	write(t, s.file("objects.yaml"), []byte("---\n"+text))
	s.await(t, "kubectl apply --server-side -f objects.yaml")
}

// field returns a field of an object, which is named by the arguments of `kubectl get`.
func (s *undoSite) field(t *testing.T, object, path string) string {
	t.Helper()
	return s.shell(t, fmt.Sprintf("kubectl get %s -o jsonpath='{%s}'", object, path))
}

func (s *undoSite) awaitField(t *testing.T, object, path, value string) {
	t.Helper()
	s.await(t, fmt.Sprintf(`[ "$(kubectl get %s -o jsonpath='{%s}')" = '%s' ]`, object, path, value))
}

func (s *undoSite) awaitGone(t *testing.T, object string) {
	t.Helper()
	s.await(t, fmt.Sprintf(`found=$(kubectl get %s --ignore-not-found -o name); [ -z "$found" ]`, object))
}

// stored returns the bytes of a key below /registry/.
func (s *undoSite) stored(t *testing.T, path string) string {
	t.Helper()
	found, err := s.admin.Get(t.Context(), "/registry/"+path)
	must(t, err)
	if len(found.Kvs) != 1 {
		t.Fatal("there is no key", path)
	}
	return string(found.Kvs[0].Value)
}

// store writes a key below /registry/, without the apiserver.
func (s *undoSite) store(t *testing.T, path, value string) {
	t.Helper()
	_, err := s.admin.Put(t.Context(), "/registry/"+path, value)
	must(t, err)
}

func (s *undoSite) compact(t *testing.T) {
	mark, err := s.admin.Put(t.Context(), "/mark", "")
	must(t, err)
	_, err = s.admin.Compact(t.Context(), mark.Header.Revision, clientv3.WithCompactPhysical())
	must(t, err)
	s.await(t, fmt.Sprintf("etcdutl snapshot get %s /mark --to-revision=%d", s.archive, mark.Header.Revision))
}

func (s *undoSite) restartManager(t *testing.T) {
	s.manager.stop()
	s.manager.start(t)
}

// listAll lists each resource. One value that the apiserver cannot read fails the list of its resource.
func (s *undoSite) listAll(t *testing.T) {
	t.Helper()
	s.shell(t, "kubectl get -A $(kubectl api-resources --verbs=list -o name | paste -sd,) -o name")
}

// pause lets the clock of `undo`, which is the controller manager's Lease, go on long enough to end an incident.
func (s *undoSite) pause(t *testing.T) {
	t.Helper()
	renewal := func() time.Time {
		at, err := time.Parse(time.RFC3339Nano, s.field(t, "-n kube-system lease/kube-controller-manager", ".spec.renewTime"))
		must(t, err)
		return at
	}
	for begin := renewal(); renewal().Sub(begin) < 7*time.Second; {
		time.Sleep(2 * time.Second)
	}
}

// awaitCollector waits until the garbage collector watches a custom resource. It looks for new ones twice a minute.
func (s *undoSite) awaitCollector(t *testing.T, kind string) {
	t.Helper()
	s.create(t, fmt.Sprintf(`{apiVersion: example.com/v1, kind: %s, metadata: {name: probe,
		ownerReferences: [{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, name: gone, uid: gone}]}}`, kind))
	s.awaitGone(t, kind+"/probe")
}

// definition returns a CustomResourceDefinition in the group example.com.
func definition(kind, scope string) string {
	return fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: %[1]ss.example.com},
		spec: {group: example.com, scope: %[3]s, names: {kind: %[2]s, plural: %[1]ss}, versions: [{name: v1, served: true, storage: true,
		subresources: {status: {}}, additionalPrinterColumns: [{name: Size, type: integer, jsonPath: .spec.size}],
		schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`, strings.ToLower(kind), kind, scope)
}

// pods returns the selector and the template of a workload.
func pods(name string) string {
	return fmt.Sprintf(`selector: {matchLabels: {app: %s}}, template: {metadata: {labels: {app: %[1]s}},
		spec: {containers: [{name: main, image: none}]}}`, name)
}

func volume(name, policy string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolume, metadata: {name: %s}, spec: {storageClassName: %[1]s,
		persistentVolumeReclaimPolicy: %s, capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /nowhere}}}`, name, policy)
}

func claimOf(class string) string {
	return fmt.Sprintf(`{storageClassName: %s, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}`, class)
}
