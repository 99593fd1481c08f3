package kube

import (
	"fmt"
	"strings"
	"testing"
)

// TestUndoHarms writes old objects directly, against the rules of `etcdctl undo`. Kubernetes must do the harm that each rule
// is meant to prevent.
func TestUndoHarms(t *testing.T) {
	s := startUndoSite(t)
	for _, part := range []struct {
		name string
		run  func(*testing.T, *undoSite)
	}{
		{"a terminating Namespace is emptied again", terminatingNamespace},
		{"a missing Namespace allows no rival", missingNamespace},
		{"a dependent needs its owner, and a new controller manager", forgottenOwner},
		{"a claim is bound again, or lost", returningClaims},
		{"a volume without its claim is reclaimed", volumeBeforeClaim},
		{"old tokens are valid again", returningAccount},
	} {
		t.Run(part.name, func(t *testing.T) { part.run(t, s) })
	}
}

func terminatingNamespace(t *testing.T, s *undoSite) {
	s.shell(t, "kubectl create namespace ending; kubectl -n ending create configmap settings")
	settings := s.stored(t, "configmaps/ending/settings")
	s.shell(t, "kubectl delete namespace ending --wait=false")
	terminating := s.stored(t, "namespaces/ending")
	s.awaitGone(t, "namespace/ending")
	s.store(t, "configmaps/ending/settings", settings)
	s.store(t, "namespaces/ending", terminating)
	s.awaitGone(t, "-n ending configmap/settings")
}

func missingNamespace(t *testing.T, s *undoSite) {
	s.shell(t, "kubectl create namespace missing; kubectl -n missing create configmap settings")
	settings := s.stored(t, "configmaps/missing/settings")
	s.shell(t, "kubectl delete namespace missing")
	s.store(t, "configmaps/missing/settings", settings)
	s.awaitField(t, "-n missing configmap/settings", ".metadata.name", "settings")
	if _, err := s.try("kubectl -n missing create configmap rival"); err == nil || !strings.Contains(err.Error(), "not found") {
		t.Fatal("an object was created without its Namespace:", err)
	}
	s.shell(t, "kubectl -n missing delete configmap/settings")
}

func forgottenOwner(t *testing.T, s *undoSite) {
	s.shell(t, "kubectl create configmap owner")
	s.create(t, fmt.Sprintf(`{apiVersion: v1, kind: ConfigMap, metadata: {name: dependent,
		ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: owner, uid: %s}]}}`, s.field(t, "configmap/owner", ".metadata.uid")))
	owner := s.stored(t, "configmaps/default/owner")
	dependent := s.stored(t, "configmaps/default/dependent")
	s.shell(t, "kubectl delete configmap/owner")
	s.awaitGone(t, "configmap/dependent")
	s.store(t, "configmaps/default/dependent", dependent)
	s.awaitGone(t, "configmap/dependent")

	// A second owner that is missing makes the collector examine the dependent. It removes that reference, or the whole object.
	examine := func() {
		s.store(t, "configmaps/default/dependent", dependent)
		s.shell(t, `kubectl patch configmap/dependent --type=json -p '[{"op": "add", "path": "/metadata/ownerReferences/-",
			"value": {"apiVersion": "v1", "kind": "ConfigMap", "name": "missing", "uid": "missing"}}]'`)
	}
	s.store(t, "configmaps/default/owner", owner)
	s.await(t, "kubectl label configmap/owner is=back")
	examine()
	s.awaitGone(t, "configmap/dependent")
	s.restartManager(t)
	examine()
	s.awaitField(t, "configmap/dependent", ".metadata.ownerReferences[*].name", "owner")
}

// bound creates a volume and its claim, and returns the stored bytes of both.
func bound(t *testing.T, s *undoSite, name, policy string) (storedVolume, storedClaim string) {
	s.create(t, volume(name, policy), fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %s}, spec: %s}`, name, claimOf(name)))
	s.awaitField(t, "pvc/"+name, ".status.phase", "Bound")
	return s.stored(t, "persistentvolumes/"+name), s.stored(t, "persistentvolumeclaims/default/"+name)
}

func returningClaims(t *testing.T, s *undoSite) {
	_, claim := bound(t, s, "retained", "Retain")
	s.shell(t, "kubectl delete pvc/retained")
	s.awaitField(t, "pv/retained", ".status.phase", "Released")
	s.store(t, "persistentvolumeclaims/default/retained", claim)
	s.awaitField(t, "pv/retained", ".status.phase", "Bound")

	s.shell(t, "kubectl delete pvc/retained; kubectl delete pv/retained")
	s.store(t, "persistentvolumeclaims/default/retained", claim)
	s.awaitField(t, "pvc/retained", ".status.phase", "Lost")
}

func volumeBeforeClaim(t *testing.T, s *undoSite) {
	stored, _ := bound(t, s, "reclaimed", "Delete")
	s.shell(t, "kubectl delete pvc/reclaimed; kubectl delete pv/reclaimed --ignore-not-found")
	s.store(t, "persistentvolumes/reclaimed", stored)
	// The controller tries to delete the folder, which it does only below /tmp.
	s.await(t, "kubectl get pv/reclaimed -o jsonpath='{.status.message}' | grep 'host_path deleter only supports'")
}

func returningAccount(t *testing.T, s *undoSite) {
	token := s.shell(t, "kubectl create serviceaccount robot >&2; kubectl create token robot")
	account := s.stored(t, "serviceaccounts/default/robot")
	login := "kubectl auth whoami --token=" + token
	s.shell(t, "kubectl delete serviceaccount/robot")
	s.await(t, "! "+login)
	s.store(t, "serviceaccounts/default/robot", account)
	s.await(t, login)
}
