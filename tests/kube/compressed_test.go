package kube

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// TestCompressed decodes a value that an apiserver has compressed. It needs Kubernetes 1.38: `tests/run kube-next`.
func TestCompressed(t *testing.T) {
	if !bytes.Contains(run(t, binary(t, "APISERVER_BIN"), "--help"), []byte("--storage-compression-config")) {
		t.Skip("this apiserver does not compress")
	}
	w := newWorld(t)
	file := func(name string) string { return filepath.Join(w.dir, name) }
	w.etcd = w.member(t, binary(t, "ETCD_BIN"), "data", w.url, w.peer)
	w.members = []*process{w.etcd}
	w.etcd.start(t)
	write(t, file("compression.yaml"), []byte(`
apiVersion: apiserver.config.k8s.io/v1alpha1
kind: StorageCompressionConfiguration
compressionResources: [{resources: [configmaps], algorithm: Deflate}]`))
	w.startAPIServer(t, []string{w.url}, "--storage-compression-config="+file("compression.yaml"), "--min-compatibility-version=1.38")
	settings, text := object("long", 0), strings.Repeat("text", 10000)
	settings.Data = map[string]string{"long": text}
	_, err := kubernetes.NewForConfigOrDie(w.config).CoreV1().ConfigMaps(namespace).Create(t.Context(), settings, metav1.CreateOptions{})
	must(t, err)

	get := []string{"get", "/registry/configmaps/" + namespace + "/long", "--print-value-only", "--endpoints=" + w.url,
		"--cacert=" + file("ca.crt"), "--cert=" + file("client.crt"), "--key=" + file("client.key")}
	if stored := run(t, binary(t, "ETCDCTL_BIN"), get...); len(stored) > len(text)/10 {
		t.Fatalf("the stored value has %d bytes", len(stored))
	}
	if decoded := run(t, binary(t, "ETCDCTL_BIN"), append(get, "--decode=k8s")...); !bytes.Contains(decoded, []byte("long: "+text)) {
		t.Fatalf("the value is decoded as %.300q", decoded)
	}
}
