package kube

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/yaml"
)

const (
	chart          = "../../server/packaging/helm"
	chartNamespace = "store"
	podDomain      = "shop-etcd-headless." + chartNamespace + ".svc.cluster.local"
	// jobPod is the network in which all Jobs run.
	jobPod = "job"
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

// release does the work of Helm and of the controller of StatefulSets, on a host. It never restarts a pod for a new
// template.
type release struct {
	*host
	set     appsv1.StatefulSet
	client  corev1.PodSpec // that of a hook with etcdctl
	members []*process
}

func member(at int) string { return fmt.Sprintf("shop-etcd-%d", at) }

func newRelease(t *testing.T) *release {
	binary(t, "HELM_BIN")
	r := &release{host: newHost(t, podDomain, jobPod, member(0), member(1), member(2), member(3), member(4))}
	for _, name := range []string{"clients", "peers"} {
		dir := t.TempDir()
		newAuthority(t, dir).issue(t, "tls", "*."+podDomain)
		r.secrets[name] = map[string][]byte{}
		for _, file := range []string{"ca.crt", "tls.crt", "tls.key"} {
			content, err := os.ReadFile(filepath.Join(dir, file))
			must(t, err)
			r.secrets[name][file] = content
		}
	}
	r.secrets["root"] = map[string][]byte{"password": []byte("a $(password): with 'signs'")}
	t.Cleanup(func() {
		if t.Failed() {
			(&world{members: r.members}).printLogs(t)
		}
		r.uninstall()
	})
	return r
}

func (r *release) install(t *testing.T, given values) {
	r.apply(t, given, "pre-install", "post-install")
}

func (r *release) upgrade(t *testing.T, given values) {
	r.apply(t, given, "pre-upgrade", "post-upgrade", "--is-upgrade")
}

func (r *release) upgradeWithoutHooks(t *testing.T, given values) {
	r.apply(t, given, "none", "none", "--is-upgrade")
}

func (r *release) apply(t *testing.T, given values, before, after string, flags ...string) {
	t.Helper()
	objects, err := render(t, given, flags...)
	must(t, err)
	runJobs := func(hook string) {
		for _, job := range ofKind[batchv1.Job](t, objects, "Job") {
			hooks := job.Annotations["helm.sh/hook"]
			if hooks != "" {
				r.client = job.Spec.Template.Spec
			}
			if slices.Contains(strings.Split(hooks, ","), hook) {
				// Kubernetes also repeats a Job.
				eventually(t, job.Name, func() error {
					_, err := r.complete(t, jobPod, job.Spec.Template.Spec)
					return err
				})
			}
		}
	}
	runJobs(before)
	for _, configMap := range ofKind[corev1.ConfigMap](t, objects, "ConfigMap") {
		r.configMaps[configMap.Name] = configMap.Data
	}
	runJobs("")
	for _, r.set = range ofKind[appsv1.StatefulSet](t, objects, "StatefulSet") {
		r.scale(t)
	}
	runJobs(after)
	r.awaitReady(t)
}

func (r *release) scale(t *testing.T) {
	for at := len(r.members) - 1; at >= int(*r.set.Spec.Replicas); at-- {
		r.members[at].stop()
		r.members = r.members[:at]
		if r.set.Spec.PersistentVolumeClaimRetentionPolicy.WhenScaled == appsv1.DeletePersistentVolumeClaimRetentionPolicyType {
			r.deleteVolume(t, at)
		}
	}
	for at := len(r.members); at < int(*r.set.Spec.Replicas); at++ {
		r.members = append(r.members, nil)
		r.start(t, at)
	}
}

func (r *release) start(t *testing.T, at int) {
	spec, claim := r.set.Spec.Template.Spec, r.set.Spec.VolumeClaimTemplates[0].Name
	source := corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: claim + "-" + member(at)}}
	spec.Volumes = append(slices.Clone(spec.Volumes), corev1.Volume{Name: claim, VolumeSource: source})
	r.members[at] = r.container(t, member(at), spec)
	r.members[at].start(t)
}

func (r *release) deleteVolume(t *testing.T, at int) {
	must(t, os.RemoveAll(r.claim("data-"+member(at))))
}

// uninstall kills the members. Their volumes stay.
func (r *release) uninstall() {
	for _, member := range r.members {
		member.stop()
	}
	r.members = nil
}

// awaitReady waits until all probes of all members succeed.
func (r *release) awaitReady(t *testing.T) {
	t.Helper()
	for at := range r.members {
		container := r.set.Spec.Template.Spec.Containers[0]
		for _, probe := range []*corev1.Probe{container.StartupProbe, container.ReadinessProbe, container.LivenessProbe} {
			eventually(t, "a probe", func() error {
				for other := range r.members {
					r.restartIfRemoved(t, other)
				}
				return r.probe(member(at), container, probe)
			})
		}
	}
}

// restartIfRemoved does the kubelet's work for a member that learns of its removal only when its pod comes back. No other
// member may end.
func (r *release) restartIfRemoved(t *testing.T, at int) {
	if !r.members[at].ended() {
		return
	}
	if _, err := os.Stat(filepath.Join(r.claim("data-"+member(at)), "data/member/removed")); err != nil {
		t.Fatal(member(at), "has ended")
	}
	r.start(t, at)
}

// etcdctl runs a command once, with the settings of the hooks.
func (r *release) etcdctl(t *testing.T, args ...string) (string, error) {
	spec := *r.client.DeepCopy()
	spec.Containers[0].Args = args
	return r.complete(t, jobPod, spec)
}

// ask repeats a command of etcdctl until it succeeds, and returns its output.
func (r *release) ask(t *testing.T, args ...string) (output string) {
	t.Helper()
	eventually(t, "etcdctl", func() (err error) {
		output, err = r.etcdctl(t, args...)
		return err
	})
	return output
}
