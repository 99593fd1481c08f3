package kube

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

// content prints the fields of objects that must survive their deletion and its undo.
const content = ` -o jsonpath='{range .items[*]}{.metadata.name} {.metadata.uid} {.metadata.deletionTimestamp} {.data} {.spec}{"\n"}{end}'`

// TestUndoIncidents makes accidents that people report, and follows the commands of the manual. All objects must then stay.
func TestUndoIncidents(t *testing.T) {
	s := startUndoSite(t)
	// It shows that the apiserver still has the key of the deleted Secrets.
	s.shell(t, "kubectl create secret generic elsewhere")
	checks := []func(){deletedDefinition(t, s), uninstalledRelease(t, s), deletedSecret(t, s), claimCreatedAgain(t, s)}
	check := func() {
		for _, one := range checks {
			one()
		}
		s.listAll(t)
	}
	deadline := time.Now().Add(repairInterval)
	check()
	time.Sleep(time.Until(deadline))
	check()
}

// deletedDefinition deletes a definition with objects in three namespaces, one of which owns a Deployment.
func deletedDefinition(t *testing.T, s *undoSite) (check func()) {
	s.create(t, definition("Widget", "Namespaced"))
	for _, name := range []string{"one", "two", "three"} {
		s.create(t, fmt.Sprintf(`{apiVersion: v1, kind: Namespace, metadata: {name: %s}}`, name),
			fmt.Sprintf(`{apiVersion: example.com/v1, kind: Widget, metadata: {name: widget, namespace: %s}, spec: {size: 7}}`, name))
	}
	s.create(t, fmt.Sprintf(`{apiVersion: apps/v1, kind: Deployment, spec: {replicas: 2, %s}, metadata: {name: web, namespace: two,
		ownerReferences: [{apiVersion: example.com/v1, kind: Widget, name: widget, uid: %s}]}}`,
		pods("web"), s.field(t, "-n two widget/widget", ".metadata.uid")))
	s.awaitPods(t, "two", 2)
	s.awaitCollector(t, "Widget")
	s.pause(t)
	const objects = "kubectl get crd/widgets.example.com -o jsonpath='{.spec}'; kubectl get -A widgets" + content +
		"; kubectl -n two get deployments" + content
	before := s.shell(t, objects)
	s.shell(t, "kubectl delete crd/widgets.example.com")
	s.awaitPods(t, "two", 0)

	applied := s.undoIncident(t, "6 objects in 3 namespaces, with the definition widgets.example.com")
	// Meanwhile the garbage collector sees a Deployment whose owner has an unknown kind.
	s.awaitPods(t, "two", 2)
	s.pause(t)
	s.shell(t, lineLike(t, applied, manualCommands(t, "--k8s --rev")[4]))
	s.awaitCollector(t, "Widget")
	return func() {
		s.awaitPods(t, "two", 2)
		s.expect(t, objects, before)
	}
}

// uninstalledRelease runs `helm uninstall`, and then deletes the namespace. The release has a volume, and a paused Deployment.
func uninstalledRelease(t *testing.T, s *undoSite) (check func()) {
	must(t, os.MkdirAll(s.file("chart/templates"), 0o700))
	write(t, s.file("chart/Chart.yaml"), []byte("{apiVersion: v2, name: shop, version: 1.0.0}"))
	for number, object := range []string{
		`{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {a: b}}`,
		`{apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {a: b}}`,
		`{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}`,
		`{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: shop}}`,
		`{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 2, ` + pods("web") + `}}`,
		`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: ` + claimOf("orders") + `}`,
	} {
		text := "# Without this line, Helm takes the braces for JSON.\n" + strings.ReplaceAll(object, "\t", " ")
		write(t, s.file(fmt.Sprintf("chart/templates/%d.yaml", number)), []byte(text))
	}
	s.create(t, volume("orders", "Delete"))
	s.shell(t, "helm install shop ./chart --namespace=shop --create-namespace")
	s.awaitPods(t, "shop", 2)
	s.awaitField(t, "-n shop pvc/data", ".status.phase", "Bound")
	s.shell(t, "kubectl -n shop rollout pause deployment/web")
	// The finalizer stands for a Pod that is still shutting down.
	s.shell(t, `kubectl -n shop patch pvc/data --type=merge -p '{"metadata":{"finalizers":["example.com/in-use"]}}'`)
	s.pause(t)
	const objects = "kubectl -n shop get namespace/shop configmap/settings secret/password deployment/web pvc/data clusterrole/shop" + content
	before := s.shell(t, objects)
	s.shell(t, "helm uninstall shop --namespace=shop; kubectl delete namespace shop --wait=false")

	rescue, _, _ := strings.Cut(s.shell(t, "etcdctl undo --k8s"), "\n")
	if !strings.HasPrefix(rescue, "kubectl patch pv orders ") {
		t.Fatal("the first line does not save the volume:", rescue)
	}
	s.shell(t, strings.Join(manualCommands(t, "kubectl patch pv"), "\n"))
	s.expect(t, rescue, "persistentvolume/orders patched (no change)")
	s.shell(t, `kubectl -n shop patch pvc/data --type=merge -p '{"metadata":{"finalizers":null}}'`)
	s.awaitGone(t, "namespace/shop")

	applied := s.undoIncident(t, "in the namespace shop, with the Namespace shop")
	s.shell(t, lineLike(t, applied, manualCommands(t, "--k8s --rev")[5]))
	s.awaitPods(t, "shop", 2)
	s.shell(t, strings.TrimPrefix(lineLike(t, applied, "# helm rollback --namespace=shop shop 1 --no-hooks"), "# "))
	return func() {
		s.awaitPods(t, "shop", 2)
		s.awaitField(t, "pv/orders", ".status.phase", "Bound")
		s.shell(t, "kubectl -n shop get service/web; helm status shop --namespace=shop | grep 'STATUS: deployed'")
		s.expect(t, objects, before)
	}
}

// deletedSecret deletes one Secret among other, deliberate deletions.
func deletedSecret(t *testing.T, s *undoSite) (check func()) {
	s.shell(t, `for name in old pw older; do kubectl -n shop create secret generic $name --from-literal=a=$name; done
		kubectl -n shop create configmap pw`)
	const secret = "kubectl -n shop get secret/pw -o jsonpath='{.metadata.uid} {.data}'"
	before := s.shell(t, secret)
	s.shell(t, "kubectl -n shop delete secret/old secret/pw configmap/pw secret/older")
	printed := manualCommands(t, "--k8s-object")
	t.Log(s.shell(t, lineLike(t, s.shell(t, printed[0]), printed[1])))
	return func() {
		s.expect(t, secret, before)
		s.expect(t, "kubectl -n shop get secret/old configmap/pw secret/older --ignore-not-found", "")
	}
}

// claimCreatedAgain deletes a claim, and creates it again as Argo CD would. The printed steps must bind the old volume.
func claimCreatedAgain(t *testing.T, s *undoSite) (check func()) {
	bound(t, s, "ledger", "Retain")
	s.shell(t, "kubectl delete pvc/ledger")
	s.create(t, volume("empty", "Delete"), `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: ledger}, spec: `+claimOf("empty")+`}`)
	s.awaitField(t, "pvc/ledger", ".status.phase", "Bound")
	plan := s.shell(t, "etcdctl undo --k8s-object=pvc/default/ledger")
	t.Log(plan)
	for _, step := range regexp.MustCompile(`(?m)^# (.*)$`).FindAllStringSubmatch(plan, -1) {
		plan = s.shell(t, step[1])
	}
	s.shell(t, lastLine(plan))
	return func() {
		s.awaitField(t, "pv/ledger", ".status.phase", "Bound")
		s.expect(t, "kubectl get pvc/ledger -o jsonpath='{.spec.volumeName} {.status.phase}'", "ledger Bound")
	}
}

// undoIncident runs the manual's commands up to `--apply`, and returns the output of that one. The list must have the description.
func (s *undoSite) undoIncident(t *testing.T, description string) string {
	t.Helper()
	printed := manualCommands(t, "--k8s --rev")
	listing := s.shell(t, printed[0])
	t.Log(listing)
	if !strings.Contains(listing, description) {
		t.Fatal("the list lacks", description)
	}
	plan := s.shell(t, lineLike(t, listing, printed[1]))
	t.Log(plan)
	// This command would also end the processes of other tests.
	lineLike(t, plan, printed[2])
	s.restartManager(t)
	applied := s.shell(t, lineLike(t, plan, printed[3]))
	t.Log(applied)
	return applied
}

func (s *undoSite) awaitPods(t *testing.T, namespace string, count int) {
	t.Helper()
	s.await(t, fmt.Sprintf(`[ "$(kubectl -n %s get pods -o name | wc -l)" = %d ]`, namespace, count))
}

func (s *undoSite) expect(t *testing.T, line, expected string) {
	t.Helper()
	if found := s.shell(t, line); found != expected {
		t.Fatalf("%s\nexpected:\n%s\nfound:\n%s", line, expected, found)
	}
}

func lastLine(text string) string { return text[strings.LastIndex(text, "\n")+1:] }
