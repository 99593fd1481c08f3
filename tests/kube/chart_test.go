package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// These tests check the objects of the chart. Those in tests/pods run them.
const (
	chart          = "../../server/packaging/helm"
	chartNamespace = "store"
)

type values = map[string]any

// render runs `helm template`.
func render(t *testing.T, given values, flags ...string) (objects []*unstructured.Unstructured, err error) {
	text, err := json.Marshal(given)
	must(t, err)
	helm := exec.Command(binary(t, "HELM_BIN"), append([]string{"template", "shop", chart, "-n", chartNamespace, "-f", "-"}, flags...)...)
	var complaints strings.Builder
	helm.Stdin, helm.Stderr = bytes.NewReader(text), &complaints
	output, err := helm.Output()
	if err != nil {
		return nil, errors.New(complaints.String())
	}
	for decoder := yaml.NewYAMLOrJSONDecoder(bytes.NewReader(output), 4096); ; {
		object := &unstructured.Unstructured{}
		if err := decoder.Decode(&object.Object); err == io.EOF {
			return objects, nil
		} else if err != nil {
			return nil, err
		}
		if object.Object != nil {
			objects = append(objects, object)
		}
	}
}

// ofKind converts the objects of one kind.
func ofKind[T any](t *testing.T, objects []*unstructured.Unstructured, kind string) (found []T) {
	for _, object := range objects {
		if object.GetKind() == kind {
			var typed T
			must(t, runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &typed))
			found = append(found, typed)
		}
	}
	return found
}

// secure returns the values of three members with TLS and a password, and further ones.
func secure(more values) values {
	all := values{
		"image": "example.com/quorate", "tls": values{"clientSecret": "clients", "peerSecret": "peers"},
		"auth": values{"secret": "root"}, "env": values{"ETCD_BCRYPT_COST": "4", "ETCD_ARCHIVE_INTERVAL": "1s"},
	}
	maps.Copy(all, more)
	return all
}

type failOnWarning struct{ t *testing.T }

func (f failOnWarning) HandleWarningHeader(_ int, _ string, text string) { f.t.Error(text) }

// TestChartIsValid lets an apiserver check the objects of the chart, in a namespace with the strictest rules for pods.
func TestChartIsValid(t *testing.T) {
	binary(t, "HELM_BIN")
	ctx := context.Background()
	config := rest.CopyConfig(startOn(t, binary(t, "ETCD_BIN")).config)
	config.WarningHandler = failOnWarning{t}
	restricted := metav1.ObjectMeta{Name: chartNamespace, Labels: map[string]string{"pod-security.kubernetes.io/warn": "restricted"}}
	namespaces := kubernetes.NewForConfigOrDie(config).CoreV1().Namespaces()
	_, err := namespaces.Create(ctx, &corev1.Namespace{ObjectMeta: restricted}, metav1.CreateOptions{})
	must(t, err)

	client := dynamic.NewForConfigOrDie(config)
	archive := values{"url": "s3://bucket/archive", "credentialsSecret": "store", "keySecret": "keys"}
	kinds := map[string]bool{}
	for _, given := range []values{
		{"image": "example.com/quorate"},
		secure(values{"replicas": 1, "archive": archive, "monitoring": values{"podMonitor": true}}),
		secure(values{"archive": archive, "restore": values{"url": archive["url"], "flags": []string{"--to-time=now"}}}),
		secure(values{
			"survivor": "shop-etcd-1", "serviceAccount": values{"create": true, "annotations": values{"role": "archive"}},
			"podLabels": values{"team": "a"}, "podAnnotations": values{"note": "b"}, "priorityClassName": "system-cluster-critical",
			"topologySpreadConstraints": []values{{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}},
		}),
	} {
		objects, err := render(t, given, "--set-file=monitoring.rules="+chart+"/../monitoring/alerts.yml")
		must(t, err)
		for _, object := range objects {
			kinds[object.GetKind()] = true
			// These kinds need the Prometheus operator.
			if object.GroupVersionKind().Group == "monitoring.coreos.com" {
				continue
			}
			resource, _ := meta.UnsafeGuessKindToResource(object.GroupVersionKind())
			options := metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}, FieldValidation: "Strict"}
			_, err := client.Resource(resource).Namespace(chartNamespace).Create(ctx, object, options)
			must(t, err)
		}
	}
	if len(kinds) != 9 {
		t.Error("the kinds are", kinds)
	}
}

func TestChartRefusesWrongValues(t *testing.T) {
	for says, given := range map[string]values{
		"no image":     {},
		"replicaCount": secure(values{"replicaCount": 3}),
		"replicas":     secure(values{"replicas": 0}),
		"clientsecret": secure(values{"tls": values{"clientsecret": "clients"}}),
		"of each pod":  secure(values{"env": values{"ETCD_FORCE_NEW_CLUSTER": true}}),
		"shop-etcd-2":  secure(values{"survivor": "2"}),
	} {
		if _, err := render(t, given, "--is-upgrade"); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", says, err)
		}
	}
}

// requiredSecrets lists each use of a Secret without which a kubelet does not start the pod.
func requiredSecrets(pod corev1.PodSpec) (names []string) {
	isRequired := func(optional *bool) bool { return optional == nil || !*optional }
	for _, volume := range pod.Volumes {
		if volume.Secret != nil && isRequired(volume.Secret.Optional) {
			names = append(names, volume.Secret.SecretName)
		}
	}
	for _, variable := range pod.Containers[0].Env {
		if from := variable.ValueFrom; from != nil && from.SecretKeyRef != nil && isRequired(from.SecretKeyRef.Optional) {
			names = append(names, from.SecretKeyRef.Name)
		}
	}
	return names
}

func TestChartFitsPlatforms(t *testing.T) {
	objects, err := render(t, secure(values{"user": nil, "env": values{"ETCD_DATA_DIR": "/var/lib/etcd/own"}}))
	must(t, err)
	members := ofKind[appsv1.StatefulSet](t, objects, "StatefulSet")[0].Spec.Template.Spec
	dirs := slices.DeleteFunc(slices.Clone(members.Containers[0].Env), func(it corev1.EnvVar) bool { return it.Name != "ETCD_DATA_DIR" })
	if len(dirs) != 1 || dirs[0].Value != "/var/lib/etcd/own" {
		t.Error("env does not replace the variable:", dirs)
	}
	if secrets := requiredSecrets(members); len(secrets) != 4 {
		t.Error("the members wait only for", secrets)
	}
	pods := []corev1.PodSpec{members}
	for _, job := range ofKind[batchv1.Job](t, objects, "Job") {
		pods = append(pods, job.Spec.Template.Spec)
		if !slices.Contains(job.Spec.Template.Spec.Containers[0].Args, "--best-effort") {
			t.Error("the first sync of Argo CD fails at", job.Name)
		}
		if secrets := requiredSecrets(job.Spec.Template.Spec); len(secrets) != 0 {
			t.Error("the first sync of Argo CD waits for", secrets)
		}
	}
	for _, pod := range pods {
		if pod.SecurityContext.RunAsUser != nil || pod.SecurityContext.FSGroup != nil || len(pod.Containers[0].Resources.Requests) != 2 {
			t.Error("OpenShift or a quota refuses", pod.Containers[0].Name)
		}
	}
}

// TestChartClosesAPortWithoutLogin is a regression test: each pod of the Kubernetes cluster could read all keys.
func TestChartClosesAPortWithoutLogin(t *testing.T) {
	named := values{"clientNamespaces": []string{"web", "jobs"}}
	for _, row := range []struct {
		given   values
		sources int
	}{
		{values{"image": "a"}, 1},
		{values{"image": "a", "networkPolicy": named}, 3},
		{secure(nil), 0},
		{secure(values{"networkPolicy": named}), 3},
	} {
		objects, err := render(t, row.given)
		must(t, err)
		for _, rule := range ofKind[networkingv1.NetworkPolicy](t, objects, "NetworkPolicy")[0].Spec.Ingress {
			isForClients := slices.ContainsFunc(rule.Ports, func(it networkingv1.NetworkPolicyPort) bool { return it.Port.IntVal == 2379 })
			if isForClients && len(rule.From) != row.sources {
				t.Error(row.given, "admits", rule.From)
			}
		}
	}
}

// TestChartNameCannotChange is a regression test: under Argo CD, another name started an empty cluster.
func TestChartNameCannotChange(t *testing.T) {
	guard := func(name string) *corev1.ConfigMap {
		objects, err := render(t, values{"image": "a", "name": name})
		must(t, err)
		found := ofKind[corev1.ConfigMap](t, objects, "ConfigMap")
		return &found[slices.IndexFunc(found, func(it corev1.ConfigMap) bool { return it.Name == "shop-name-cannot-change" })]
	}
	first := guard("first")
	ctx := context.Background()
	stored := kubernetes.NewForConfigOrDie(startOn(t, binary(t, "ETCD_BIN")).config).CoreV1().ConfigMaps("default")
	_, err := stored.Create(ctx, first, metav1.CreateOptions{})
	must(t, err)
	_, err = stored.Update(ctx, first, metav1.UpdateOptions{})
	must(t, err)
	if _, err = stored.Update(ctx, guard("second"), metav1.UpdateOptions{}); err == nil {
		t.Error("Kubernetes accepts another name")
	}
}

func TestChartIsASubchart(t *testing.T) {
	helm, parent := binary(t, "HELM_BIN"), t.TempDir()
	must(t, os.CopyFS(filepath.Join(parent, "charts/quorate"), os.DirFS(chart)))
	dependency := "{apiVersion: v2, name: app, version: 1.0.0, dependencies: [{name: quorate, version: 1.0.0-rc.3, condition: quorate.enabled}]}"
	must(t, os.WriteFile(filepath.Join(parent, "Chart.yaml"), []byte(dependency), 0o644))
	if !bytes.Contains(run(t, helm, "template", parent, "--set=quorate.enabled=true,quorate.image=a"), []byte("kind: StatefulSet")) {
		t.Error("the members are missing")
	}
}

func TestChartRefusesTwoClustersInOneRelease(t *testing.T) {
	helm, parent := binary(t, "HELM_BIN"), t.TempDir()
	must(t, os.CopyFS(filepath.Join(parent, "charts/quorate"), os.DirFS(chart)))
	dependencies := `{apiVersion: v2, name: app, version: 1.0.0, dependencies: [
  {name: quorate, version: ">=0.0.0-0", alias: orders}, {name: quorate, version: ">=0.0.0-0", alias: events, condition: events.enabled}]}`
	must(t, os.WriteFile(filepath.Join(parent, "Chart.yaml"), []byte(dependencies), 0o644))
	given := "--set=orders.image=a,orders.name=orders,events.image=a,events.name=events,events.enabled="
	run(t, helm, "template", parent, given+"false")
	output, err := exec.Command(helm, "template", parent, given+"true").CombinedOutput()
	if err == nil || !bytes.Contains(output, []byte("two clusters in one release")) {
		t.Errorf("%v: %s", err, output)
	}
}
