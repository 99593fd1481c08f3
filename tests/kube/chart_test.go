package kube

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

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
		"helm install": secure(values{"restore": values{"url": "s3://bucket/a.db"}}),
	} {
		if _, err := render(t, given, "--is-upgrade"); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", says, err)
		}
	}
}

// has checks the number of voters, and that the key is there.
func (r *release) has(t *testing.T, voters int) {
	t.Helper()
	list := r.ask(t, "member", "list")
	if strings.Count(list, ", started, ") != voters || strings.Count(list, ", false\n") != voters || strings.Contains(list, ", true\n") {
		t.Fatalf("not %d voters:\n%s", voters, list)
	}
	if value := r.ask(t, "get", "key"); !strings.Contains(value, "key\nvalue\n") {
		t.Fatal("the key is lost:", value)
	}
}

// TestChart runs the commands of the chart through the life of a cluster.
func TestChart(t *testing.T) {
	r := newRelease(t)
	bucket := t.TempDir()
	with := func(more values) values {
		more["archive"] = values{"url": "file:///run/bucket"}
		more["volumes"] = []values{{"name": "bucket", "hostPath": values{"path": bucket}}}
		more["volumeMounts"] = []values{{"name": "bucket", "mountPath": "/run/bucket"}}
		return secure(more)
	}
	t.Log("install")
	r.install(t, with(values{}))
	r.ask(t, "put", "key", "value")
	if status := r.ask(t, "auth", "status"); !strings.Contains(status, "Status: true") {
		t.Fatal(status)
	}
	if _, err := r.etcdctl(t, "member", "keep", "typo"); err == nil || !strings.Contains(err.Error(), "no voter has") {
		t.Fatal("a wrong name:", err)
	}

	t.Log("restart")
	r.uninstall()
	r.install(t, with(values{}))
	r.has(t, 3)

	t.Log("kubectl scale --replicas=0, and back")
	for _, replicas := range []int32{0, 3} {
		r.set.Spec.Replicas = &replicas
		r.scale(t)
	}
	r.awaitReady(t)
	r.has(t, 3)

	t.Log("lose a volume")
	r.members[0].stop()
	r.deleteVolume(t, 0)
	r.start(t, 0)
	r.awaitReady(t)
	r.has(t, 3)

	t.Log("start a copy of a member's settings elsewhere")
	copied := *r.set.Spec.Template.Spec.DeepCopy()
	copied.Containers[0].Env[0] = corev1.EnvVar{Name: "ETCD_NAME", Value: member(0)}
	copied.Volumes = append(copied.Volumes, hostPath("data", t.TempDir()))
	twin := r.container(t, member(4), copied)
	twin.readyLine = "a running member has this member's URL"
	twin.start(t)
	twin.stop()

	for _, replicas := range []int{1, 5, 1, 3} {
		t.Log("scale to", replicas)
		r.upgrade(t, with(values{"replicas": replicas}))
		r.has(t, replicas)
	}

	t.Log("lose two volumes while the third member is down")
	r.awaitArchive(t, bucket)
	for _, member := range r.members {
		member.stop()
	}
	for at := range 2 {
		r.deleteVolume(t, at)
		r.start(t, at)
	}
	r.awaitWaiting(t, "a new cluster needs all its members, but lacks shop-etcd-2 (")
	r.start(t, 2)
	r.awaitWaiting(t, "the cluster has no leader")

	t.Log("restore")
	r.uninstall()
	must(t, os.RemoveAll(r.claim("")))
	r.install(t, with(values{"restore": values{"url": "file:///run/bucket", "flags": []string{"--to-time=now"}}}))
	r.upgradeWithoutHooks(t, with(values{}))
	r.has(t, 3)
}

func hostPath(name, path string) corev1.Volume {
	return corev1.Volume{Name: name, VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: path}}}
}

// awaitArchive waits until the archive in this directory has the key.
func (r *release) awaitArchive(t *testing.T, bucket string) {
	reader := *r.client.DeepCopy()
	reader.Volumes = []corev1.Volume{hostPath("bucket", bucket), hostPath("work", t.TempDir())}
	reader.Containers[0] = corev1.Container{
		Command:      []string{"/usr/local/bin/etcdutl"},
		Args:         []string{"snapshot", "get", "file:///run/bucket", "key", "--to-time=now"},
		Env:          []corev1.EnvVar{{Name: "TMPDIR", Value: "/run/work"}},
		VolumeMounts: []corev1.VolumeMount{{Name: "bucket", MountPath: "/run/bucket"}, {Name: "work", MountPath: "/run/work"}},
	}
	eventually(t, "the archive", func() error {
		output, err := r.complete(t, jobPod, reader)
		if !strings.Contains(output, "key\nvalue\n") {
			return errors.Join(errors.New("it lacks the key"), err)
		}
		return nil
	})
}

// awaitWaiting waits until the first two members log this reason, and checks that they have founded nothing.
func (r *release) awaitWaiting(t *testing.T, reason string) {
	t.Helper()
	for at := range 2 {
		eventually(t, reason, func() error {
			if _, err := os.Stat(filepath.Join(r.claim("data-"+member(at)), "data/member/quorate-format")); err == nil {
				t.Fatal(member(at), "has chosen a cluster")
			}
			log, err := os.ReadFile(r.members[at].log)
			if !strings.Contains(string(log), reason) {
				return errors.Join(fmt.Errorf("not in the log of %s", member(at)), err)
			}
			return nil
		})
	}
}

// TestChartAdoptsEtcd continues on volumes that etcd has written, under the names and URLs of the chart.
func TestChartAdoptsEtcd(t *testing.T) {
	r := newRelease(t)
	r.programs["etcd"] = binary(t, "REAL_ETCD_BIN")
	r.install(t, secure(nil))
	r.ask(t, "put", "key", "value")
	for _, member := range r.members {
		member.signal(t, syscall.SIGTERM)
		<-member.done
	}
	r.uninstall()
	r.programs["etcd"] = binary(t, "ETCD_BIN")
	r.install(t, secure(values{"env": values{"ETCD_ADOPT": "true"}}))
	r.has(t, 3)
}

// TestChartReplacesEtcd changes the image of one pod after the other, as a StatefulSet does.
func TestChartReplacesEtcd(t *testing.T) {
	r := newRelease(t)
	r.programs["etcd"] = binary(t, "REAL_ETCD_BIN")
	r.install(t, secure(values{"env": values{"ETCD_ADOPT": "true"}}))
	r.ask(t, "put", "key", "value")
	r.programs["etcd"] = binary(t, "ETCD_BIN")
	for at := len(r.members) - 1; at >= 0; at-- {
		r.members[at].signal(t, syscall.SIGTERM)
		<-r.members[at].done
		r.start(t, at)
		r.awaitReady(t)
	}
	r.ask(t, "finish-adoption", "--yes")
	r.has(t, 3)
}
