package kube

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/yaml"
)

// drawnKind is a kind of which the test draws objects.
type drawnKind struct {
	apiVersion, kind, resource string
	isNamespaced               bool
	// The fields besides the metadata, in YAML.
	fields string
}

const rbac = "rbac.authorization.k8s.io"

var (
	namespaceKind  = drawnKind{"v1", "Namespace", "namespaces", false, ""}
	definitionKind = drawnKind{"apiextensions.k8s.io/v1", "CustomResourceDefinition", "customresourcedefinitions", false, ""}
	drawnKinds     = []drawnKind{
		{"v1", "ConfigMap", "configmaps", true, "data: {a: b}"},
		{"v1", "Secret", "secrets", true, "stringData: {a: b}"},
		{"v1", "ServiceAccount", "serviceaccounts", true, ""},
		{"v1", "Service", "services", true, "spec: {clusterIP: None, selector: {app: web}}"},
		{"apps/v1", "Deployment", "deployments", true, "spec: {" + pods("web") + "}"},
		{"example.com/v1", "Widget", "widgets", true, "spec: {size: 7}"},
		{"example.com/v1", "Tenant", "tenants", false, "spec: {size: 7}"},
		{rbac + "/v1", "ClusterRole", "clusterroles", false, "rules: [{apiGroups: [''], resources: [pods], verbs: [get]}]"},
		{rbac + "/v1", "ClusterRoleBinding", "clusterrolebindings", false, "roleRef: {apiGroup: " + rbac + ", kind: ClusterRole, name: view}"},
		{"storage.k8s.io/v1", "StorageClass", "storageclasses", false, "provisioner: example.com/disks"},
		{"scheduling.k8s.io/v1", "PriorityClass", "priorityclasses", false, "value: 7"},
		{"networking.k8s.io/v1", "IngressClass", "ingressclasses", false, "spec: {controller: example.com/web}"},
		{"node.k8s.io/v1", "RuntimeClass", "runtimeclasses", false, "handler: runc"},
		{"admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "validatingwebhookconfigurations", false, ""},
	}
)

// drawn is an object of the test.
type drawn struct {
	drawnKind
	*unstructured.Unstructured
}

// census has the objects of all drawn kinds, by the end of their keys.
type census map[string]drawn

type randomAccident struct {
	*undoSite
	*rand.Rand
	client dynamic.Interface
}

// TestUndoRandom draws objects with owners, deletes some, lets the garbage collector work, and undoes that. The cluster must then
// equal the one before, except where the output has named a difference. SEED is the first seed, and SEQUENCES their number.
func TestUndoRandom(t *testing.T) {
	first, _ := strconv.ParseUint(os.Getenv("SEED"), 10, 64)
	sequences, err := strconv.ParseUint(os.Getenv("SEQUENCES"), 10, 64)
	if err != nil {
		sequences = 3
	}
	for seed := first; seed < first+sequences; seed++ {
		t.Run(fmt.Sprint("SEED=", seed), func(t *testing.T) {
			s := startUndoSiteWith(t, "")
			a := randomAccident{s, rand.New(rand.NewPCG(seed, 0)), dynamic.NewForConfigOrDie(s.config)}
			objects := a.fill(t)
			before := a.settle(t)
			revision := a.revision(t)
			a.deleteSome(t, objects)
			damaged := a.settle(t)
			output := a.undo(t, revision)
			a.compare(t, before, damaged, a.settle(t), output)
			a.listAll(t)
		})
	}
}

// fill creates the objects, and returns them. An object has up to two owners among the earlier ones.
func (a randomAccident) fill(t *testing.T) []drawn {
	a.create(t, definition("Widget", "Namespaced"), definition("Tenant", "Cluster"))
	a.awaitCollector(t, "Widget")
	a.awaitCollector(t, "Tenant")
	all := a.count(t)
	objects := []drawn{all["customresourcedefinitions/widgets.example.com"], all["customresourcedefinitions/tenants.example.com"]}
	namespaces := []string{"default"}
	for number := range 60 {
		kind := drawnKinds[a.IntN(len(drawnKinds))]
		// Half of the objects are of the kinds that are common in a namespace.
		if a.IntN(2) == 0 {
			kind = drawnKinds[a.IntN(7)]
		}
		name := fmt.Sprint("drawn-", number)
		if number%10 == 5 && number < 30 {
			kind = namespaceKind
			namespaces = append(namespaces, name)
		}
		object := drawn{kind, &unstructured.Unstructured{}}
		text := fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: %s}, %s}", kind.apiVersion, kind.kind, name, kind.fields)
		must(t, yaml.Unmarshal([]byte(strings.ReplaceAll(text, "\t", " ")), &object.Object))
		if kind.isNamespaced {
			object.SetNamespace(namespaces[a.IntN(len(namespaces))])
		}
		object.SetOwnerReferences(a.drawOwners(objects, object.GetNamespace()))
		created, err := a.resource(kind, object.GetNamespace()).Create(t.Context(), object.Unstructured, metav1.CreateOptions{})
		must(t, err)
		objects = append(objects, drawn{kind, created})
	}
	return objects
}

func (a randomAccident) drawOwners(objects []drawn, namespace string) (owners []metav1.OwnerReference) {
	wanted := a.IntN(3)
	for _, at := range a.Perm(len(objects)) {
		owner := objects[at]
		if len(owners) < wanted && (!owner.isNamespaced || owner.GetNamespace() == namespace) {
			owners = append(owners, metav1.OwnerReference{APIVersion: owner.apiVersion, Kind: owner.kind, Name: owner.GetName(), UID: owner.GetUID()})
		}
	}
	return owners
}

// deleteSome prefers early objects, which have the most dependents.
func (a randomAccident) deleteSome(t *testing.T, objects []drawn) {
	policies := []metav1.DeletionPropagation{"Background", "Background", "Foreground", "Orphan"}
	for range 3 + a.IntN(6) {
		object := objects[a.IntN(1+a.IntN(len(objects)))]
		policy := policies[a.IntN(len(policies))]
		err := a.resource(object.drawnKind, object.GetNamespace()).Delete(t.Context(), object.GetName(), metav1.DeleteOptions{PropagationPolicy: &policy})
		// An earlier deletion may have taken it.
		t.Log("delete", object.key(), policy, err)
	}
}

// undo applies the plan for all deletions since the revision, and runs the printed commands. Returns both outputs.
func (a randomAccident) undo(t *testing.T, revision int64) string {
	t.Log(a.shell(t, "etcdctl undo --k8s"))
	// A busy machine could make a pause between two deletions.
	plan := a.shell(t, fmt.Sprintf("etcdctl undo --k8s --rev=%d --until=%d", revision, a.revision(t)))
	t.Log(plan)
	if strings.Contains(plan, "\npkill ") {
		a.restartManager(t)
	}
	applied := a.shell(t, lastLine(plan)+" || [ $? = 1 ]")
	t.Log(applied)
	// The probes of the garbage collector were deleted before the accident.
	if strings.Contains(applied, "not back  ") || strings.Count(applied, "still missing") != strings.Count(applied, "/probe; 1 still missing") {
		t.Error("nobody has interfered, but the plan is not all of the accident")
	}
	for _, command := range regexp.MustCompile(`(?m)^kubectl create .*`).FindAllString(applied, -1) {
		a.shell(t, command)
	}
	a.awaitCollectorOfDefined(t)
	return plan + "\n" + applied
}

func (a randomAccident) awaitCollectorOfDefined(t *testing.T) {
	for _, kind := range []string{"Widget", "Tenant"} {
		if _, err := a.try("kubectl get crd/" + strings.ToLower(kind) + "s.example.com"); err == nil {
			a.awaitCollector(t, kind)
		}
	}
}

func (a randomAccident) compare(t *testing.T, before, damaged, after census, output string) {
	names := func(pattern, key string) bool {
		return regexp.MustCompile(fmt.Sprintf("(?m)"+pattern, `"/registry/([^"]*/)?`+regexp.QuoteMeta(key)+`"`)).MatchString(output)
	}
	back := 0
	for key, old := range before {
		now, exists := after[key]
		survivor, hasSurvived := damaged[key]
		switch {
		case !exists && !names("^LOST +%s", key):
			t.Errorf("%s is missing, and not marked LOST", key)
		case !exists:
		case hasSurvived && now.GetResourceVersion() != survivor.GetResourceVersion() && old.kind != "Deployment":
			t.Errorf("%s has survived, and was written", key)
		case now.content() != old.content():
			t.Errorf("%s was\n%s\nand is\n%s", key, old.content(), now.content())
		case now.GetUID() != old.GetUID() && !names("^manifest +%s", key):
			t.Errorf("%s has another UID", key)
		case now.owners() != old.owners() && !names("%s.* without its owner", key):
			t.Errorf("%s had the owners %s, and has %s", key, old.owners(), now.owners())
		case !hasSurvived:
			back++
		}
	}
	for key := range after {
		if _, existed := before[key]; !existed {
			t.Errorf("%s is new", key)
		}
	}
	// A plan that marks everything as LOST would pass so far.
	for key, old := range before {
		if _, exists := after[key]; !exists && !old.hasReasonToBeLost(after) {
			t.Errorf("%s is LOST, although it has all that it needs", key)
		}
	}
	t.Logf("of %d objects, %d were deleted, and %d are back", len(before), len(before)-len(damaged), back)
}

// hasReasonToBeLost reports whether the object is of a refused kind, lacks its namespace, or has no owner that can keep its UID.
func (d drawn) hasReasonToBeLost(all census) bool {
	_, hasNamespace := all["namespaces/"+d.GetNamespace()]
	if d.kind == "ValidatingWebhookConfiguration" || d.isNamespaced && !hasNamespace {
		return true
	}
	for _, owner := range d.GetOwnerReferences() {
		getsNewUID := owner.Kind == "Service" || strings.HasSuffix(owner.Kind, "Class")
		for _, other := range all {
			if other.GetUID() == owner.UID || other.GetName() == owner.Name && !getsNewUID {
				return false
			}
		}
	}
	return len(d.GetOwnerReferences()) > 0
}

// settle waits until no object is being deleted, and none names a missing owner. Returns all objects.
func (a randomAccident) settle(t *testing.T) (all census) {
	eventually(t, "the controllers have finished", func() error {
		earlier := all
		all = a.count(t)
		for key, object := range all {
			_, hasAccount := all["serviceaccounts/"+object.GetName()+"/default"]
			_, hasAuthority := all["configmaps/"+object.GetName()+"/kube-root-ca.crt"]
			switch {
			case object.GetDeletionTimestamp() != nil, len(object.ownersIn(all)) < len(object.GetOwnerReferences()):
				return fmt.Errorf("%s waits for the garbage collector", key)
			case object.kind == "Namespace" && !(hasAccount && hasAuthority):
				return fmt.Errorf("%s lacks its usual objects", key)
			}
		}
		// The lists of one count are of different moments.
		if !maps.EqualFunc(earlier, all, func(a, b drawn) bool { return a.GetResourceVersion() == b.GetResourceVersion() }) {
			return fmt.Errorf("objects still change")
		}
		return nil
	})
	a.pause(t)
	return a.count(t)
}

func (a randomAccident) count(t *testing.T) census {
	all := census{}
	for _, kind := range append([]drawnKind{definitionKind, namespaceKind}, drawnKinds...) {
		list, err := a.resource(kind, "").List(t.Context(), metav1.ListOptions{})
		if err != nil && kind.apiVersion == "example.com/v1" {
			// Its definition is gone. The end of the test lists each resource that the apiserver knows.
			continue
		}
		must(t, err)
		for at := range list.Items {
			object := drawn{kind, &list.Items[at]}
			all[object.key()] = object
		}
	}
	return all
}

func (a randomAccident) resource(kind drawnKind, namespace string) dynamic.ResourceInterface {
	version, _ := schema.ParseGroupVersion(kind.apiVersion)
	return a.client.Resource(version.WithResource(kind.resource)).Namespace(namespace)
}

func (a randomAccident) revision(t *testing.T) int64 {
	found, err := a.admin.Get(t.Context(), "/")
	must(t, err)
	return found.Header.Revision
}

// key returns the end of the object's key.
func (d drawn) key() string {
	parts := []string{strings.Replace(d.resource, "services", "services/specs", 1), d.GetNamespace(), d.GetName()}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), "/")
}

// content returns the labels, and all fields but the metadata and the status.
func (d drawn) content() string {
	fields := maps.Clone(d.Object)
	fields["metadata"] = d.GetLabels()
	delete(fields, "status")
	text, _ := json.Marshal(fields)
	return string(text)
}

func (d drawn) owners() string { return fmt.Sprint(d.GetOwnerReferences()) }

// ownersIn returns the references to the owners that exist.
func (d drawn) ownersIn(all census) []metav1.OwnerReference {
	return slices.DeleteFunc(d.GetOwnerReferences(), func(owner metav1.OwnerReference) bool {
		return !slices.ContainsFunc(slices.Collect(maps.Values(all)), func(other drawn) bool { return other.GetUID() == owner.UID })
	})
}
