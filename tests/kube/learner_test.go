package kube

import (
	"context"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// TestLearner runs one apiserver on etcd, and another one on a learner that follows it. Both see the same objects and events.
func TestLearner(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	world := startOn(t, binary(t, "REAL_ETCD_BIN"))
	onEtcd, first := kubernetes.NewForConfigOrDie(world.config), world.apiserver
	t.Cleanup(first.stop)

	url, peer := localURL(t), localURL(t)
	admin := world.dial(t, []string{world.url})
	defer admin.Close()
	_, err := admin.MemberAddAsLearner(ctx, []string{peer})
	must(t, err)
	learner := world.member(t, binary(t, "ETCD_BIN"), "learner", url, peer)
	learner.args = append(learner.args, "--name=learner", "--initial-cluster=node="+world.peer+",learner="+peer,
		"--initial-cluster-state=existing", "--serve-as-learner")
	t.Cleanup(learner.stop)
	learner.start(t)
	world.members = append(world.members, learner)
	world.startAPIServer(t, []string{url})
	onLearner := kubernetes.NewForConfigOrDie(world.config)

	ours := metav1.ListOptions{LabelSelector: createdByUs}
	version := list(t, ctx, onEtcd, ours).ResourceVersion
	seenByEtcd, seenByLearner := follow(ctx, onEtcd, version), follow(ctx, onLearner, version)
	load := startLoad(ctx, onLearner, 4)
	load.waitForWrites(t, 100)
	learner.kill(t)
	for at := range 50 {
		_, err := onEtcd.CoreV1().ConfigMaps(namespace).Create(ctx, object(name(at), at), metav1.CreateOptions{})
		must(t, err)
	}
	learner.start(t)
	load.waitForWrites(t, 100)
	load.finish(t, ctx)

	// The events of each apiserver match the objects of the other one.
	seenByEtcd.check(t, ctx, onLearner)
	seenByLearner.check(t, ctx, onEtcd)
	versions := func(client kubernetes.Interface) map[string]identity {
		found := map[string]identity{}
		for _, item := range list(t, ctx, client, ours).Items {
			key, value := identify(&item)
			found[key] = value
		}
		return found
	}
	if differs := difference(versions(onEtcd), versions(onLearner)); differs != "" {
		t.Error(differs)
	}
}
