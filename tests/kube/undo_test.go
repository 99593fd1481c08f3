package kube

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

// repairInterval is longer than the three minutes after which the apiserver repairs its record of node ports.
const repairInterval = 4 * time.Minute

// lasting prints the objects that must keep their UIDs and their content.
const lasting = `kubectl -n shop get namespace/shop deploy/web sts/db pvc/data-db-0 secret/password secret/of-gizmo gizmo/one \
	-o jsonpath='{range .items[*]}{.metadata.name} {.metadata.uid} {.metadata.deletionTimestamp} {.data} {.spec}{"\n"}{end}'`

// outside prints all objects that undo must leave alone, with their revisions.
const outside = `kubectl get secrets,configmaps,serviceaccounts,services,roles,clusterroles,crds,namespaces -A \
	-o jsonpath='{range .items[*]}{.metadata.namespace}/{.metadata.name} {.metadata.resourceVersion}{"\n"}{end}' | grep -v -e '^shop/' -e '^/shop '`

// TestUndo deletes a namespace, compacts, and follows the commands of the manual.
func TestUndo(t *testing.T) {
	s := startUndoSite(t)
	fillShop(t, s)
	before := s.shell(t, lasting)
	s.shell(t, "kubectl delete namespace shop")
	s.compact(t)
	others := s.shell(t, outside)

	printed := manualCommands(t, "--k8s-namespace")
	s.shell(t, strings.Replace(printed[0], "file:///archive", s.archive, 1))
	plan := s.shell(t, printed[1])
	t.Log(plan)
	apply := lineLike(t, plan, printed[3])
	if _, err := s.try(apply); err == nil || !strings.Contains(err.Error(), "has not been restarted") {
		t.Fatal("undo has not waited for a new controller manager:", err)
	}
	// This command would also end the processes of other tests.
	lineLike(t, plan, printed[2])
	s.restartManager(t)
	applied := s.shell(t, apply)
	t.Log(applied)
	s.shell(t, lineLike(t, applied, printed[4]))
	deadline := time.Now().Add(repairInterval)

	check := func() {
		t.Helper()
		s.awaitField(t, "-n shop pvc/data-db-0", ".status.phase", "Bound")
		s.awaitField(t, "pv/kept", ".status.phase", "Bound")
		s.awaitField(t, "namespace/shop", ".status.phase", "Active")
		s.await(t, `[ "$(kubectl -n shop get pods -o name | wc -l)" = 3 ]`)
		s.awaitField(t, "-n shop service/web", ".spec.ports[0].nodePort", "30080")
		if after := s.shell(t, lasting); after != before {
			t.Fatalf("before:\n%s\nafter:\n%s", before, after)
		}
		if after := s.shell(t, outside); after != others {
			t.Fatalf("other objects before:\n%s\nafter:\n%s", others, after)
		}
		s.listAll(t)
		_, err := s.try("kubectl create service nodeport rival --tcp=80 --node-port=30080")
		if err == nil || !strings.Contains(err.Error(), "already allocated") {
			t.Fatal("the node port is not reserved:", err)
		}
	}
	check()
	time.Sleep(time.Until(deadline))
	check()
	s.apiserver.stop()
	s.apiserver.start(t)
	s.awaitAPIServer(t)
	check()
}

func fillShop(t *testing.T, s *undoSite) {
	s.create(t,
		`{apiVersion: v1, kind: Secret, metadata: {name: elsewhere}, stringData: {a: b}}`,
		definition("Gizmo", "Namespaced"),
		volume("kept", "Retain"),
		`{apiVersion: v1, kind: Namespace, metadata: {name: shop}}`,
		`{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop}, spec: {replicas: 2, `+pods("web")+`}}`,
		`{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db, namespace: shop}, spec: {serviceName: db, `+pods("db")+`,
			volumeClaimTemplates: [{metadata: {name: data}, spec: `+claimOf("kept")+`}]}}`,
		`{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {type: NodePort, selector: {app: web},
			ports: [{port: 80, nodePort: 30080}]}}`,
		`{apiVersion: v1, kind: Secret, metadata: {name: password, namespace: shop}, stringData: {password: sesame}}`,
		`{apiVersion: example.com/v1, kind: Gizmo, metadata: {name: one, namespace: shop}, spec: {size: 7}}`,
	)
	s.create(t, fmt.Sprintf(`{apiVersion: v1, kind: Secret, stringData: {a: b}, metadata: {name: of-gizmo, namespace: shop,
		ownerReferences: [{apiVersion: example.com/v1, kind: Gizmo, name: one, uid: %s}]}}`, s.field(t, "-n shop gizmo/one", ".metadata.uid")))
	s.awaitField(t, "-n shop pvc/data-db-0", ".status.phase", "Bound")
	s.await(t, `[ "$(kubectl -n shop get pods -o name | wc -l)" = 3 ]`)
	if !strings.HasPrefix(s.stored(t, "secrets/shop/password"), "k8s:enc:") {
		t.Fatal("the Secret is not encrypted")
	}
}

// manualCommands returns the lines of the first block of the manual that has this text, without their comments.
func manualCommands(t *testing.T, text string) []string {
	page, err := os.ReadFile("../../server/docs/undo.md")
	must(t, err)
	decoration := regexp.MustCompile(`(?m)^ +| +# .*`)
	for _, paragraph := range strings.Split(string(page), "\n\n") {
		if strings.HasPrefix(paragraph, "    ") && strings.Contains(paragraph, text) {
			return strings.Split(strings.TrimSpace(decoration.ReplaceAllString(paragraph, "")), "\n")
		}
	}
	t.Fatal("the manual has no block with", text)
	return nil
}

// lineLike returns the line of an output that differs from the example only in its numbers.
func lineLike(t *testing.T, output, example string) string {
	t.Helper()
	pattern := regexp.MustCompile(`\b[0-9]+\b`).ReplaceAllLiteralString(regexp.QuoteMeta(example), `[0-9]+`)
	line := regexp.MustCompile("(?m)^" + pattern + "$").FindString(output)
	if line == "" {
		t.Fatalf("no line is like %s:\n%s", example, output)
	}
	return line
}
