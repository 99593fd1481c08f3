package kube

import (
	"fmt"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
)

// controlPlane is an apiserver, a scheduler, and a controller manager with a standby. No kubelet runs the pods.
type controlPlane struct {
	client  *kubernetes.Clientset
	manager *process
	launch  func(name, program string, flags ...string) *process
}

const controllers = "--controllers=deployment,replicaset,serviceaccount"

func startControlPlane(t *testing.T, s *site) *controlPlane {
	t.Setenv("APISERVER_BIN", s.program("kube-apiserver"))
	// The network of this test has no route from which the apiserver could take its address.
	s.startAPIServer(t, s.urls, "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none")
	settings := s.kubeconfig(t)
	p := &controlPlane{client: kubernetes.NewForConfigOrDie(s.config)}
	p.launch = func(name, program string, flags ...string) *process {
		// The test kills members faster than a real site loses them. A program ends if it cannot renew its lease.
		flags = append(flags, "--leader-elect-lease-duration=25s", "--leader-elect-renew-deadline=22s")
		return s.launch(t, name, s.program(program), append(flags, "--kubeconfig="+settings, "--secure-port=0")...)
	}
	p.launch("scheduler", "kube-scheduler")
	p.manager = p.launch("manager", "kube-controller-manager", controllers)
	room := corev1.ResourceList{corev1.ResourcePods: resource.MustParse("100")}
	node := corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node"}, Status: corev1.NodeStatus{Capacity: room}}
	_, err := p.client.CoreV1().Nodes().Create(t.Context(), &node, metav1.CreateOptions{})
	must(t, err)
	return p
}

// kubeconfig writes the settings for clients of the apiserver, and returns their path.
func (s *site) kubeconfig(t *testing.T) string {
	return s.settings(t, "kubeconfig", values{
		"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"clusters": []values{{"name": "test", "cluster": values{"server": s.config.Host, "insecure-skip-tls-verify": true}}},
		"users":    []values{{"name": "test", "user": values{"token": s.config.BearerToken}}},
		"contexts": []values{{"name": "test", "context": values{"cluster": "test", "user": "test"}}},
	})
}

func (p *controlPlane) work(t *testing.T, number int) {
	deployment := fmt.Appendf(nil, `{apiVersion: apps/v1, kind: Deployment, metadata: {name: shop}, spec: {
		replicas: %d, selector: {matchLabels: {app: shop}}, template: {metadata: {labels: {app: shop}},
		spec: {containers: [{name: shop, image: shop}], tolerations: [{operator: Exists}]}}}}`, number)
	eventually(t, "the deployment grows", func() error {
		options := metav1.PatchOptions{FieldManager: "test"}
		_, err := p.client.AppsV1().Deployments("default").Patch(t.Context(), "shop", types.ApplyPatchType, deployment, options)
		return err
	})
	eventually(t, "its pods are scheduled", func() error {
		pods, err := p.client.CoreV1().Pods("default").List(t.Context(), metav1.ListOptions{FieldSelector: "spec.nodeName=node"})
		if err != nil {
			return err
		}
		// A controller that lost a response can make a pod too many. Only a kubelet would complete its deletion.
		living := slices.DeleteFunc(pods.Items, func(pod corev1.Pod) bool { return pod.DeletionTimestamp != nil })
		if len(living) != number {
			return fmt.Errorf("%d pods instead of %d", len(living), number)
		}
		return nil
	})
}

func (p *controlPlane) failOver(t *testing.T) {
	p.launch("standby", "kube-controller-manager", controllers)
	p.manager.kill(t)
}
