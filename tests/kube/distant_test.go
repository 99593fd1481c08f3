package kube

import (
	"context"
	"errors"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

const (
	// As between two regions.
	distantRoundTrip = 60 * time.Millisecond
	// An election takes one or two seconds. A write that the dead leader took along waits for its timeout of 5 s.
	pauseMax = 20 * time.Second
)

// TestDistantMembers runs the apiserver on members in three regions, with the default heartbeat interval and election
// timeout, and kills the leader three times. No acknowledged write is lost, and a watch continues while the leader is down.
func TestDistantMembers(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	c := startCluster(t)
	// Only now: at its first start, the apiserver makes hundreds of writes one after the other.
	c.network.moveApart(distantRoundTrip)
	client := kubernetes.NewForConfigOrDie(c.config)
	before := list(t, ctx, client, metav1.ListOptions{LabelSelector: createdByUs})
	seen := follow(ctx, client, before.ResourceVersion)
	load := startLoad(ctx, client, 4)
	load.waitForWrites(t, 50)

	began := time.Now()
	_, err := c.admin.Put(ctx, "distance", "")
	must(t, err)
	if took := time.Since(began); took < distantRoundTrip {
		t.Fatalf("a write took only %v: the members are not apart", took)
	}

	for range 3 {
		leader := c.leader(t, ctx)
		load.longestPause()
		c.members[leader].kill(t)
		load.waitForWrites(t, 50)
		seen.waitForEvents(t, 10)
		pause := load.longestPause()
		t.Logf("leader %d killed: writes paused for %v", leader, pause.Round(time.Millisecond))
		if pause > pauseMax {
			t.Errorf("writes paused for %v", pause)
		}
		c.members[leader].start(t)
		eventually(t, "all members are healthy", func() error { return c.healthy(ctx) })
	}

	load.finish(t, ctx)
	seen.check(t, ctx, client)
	t.Logf("%d writes acknowledged, all there; each of %d objects was seen once, over %d watches",
		load.acknowledged.Load(), len(seen.added), seen.watches)
}

// leader waits for a leader, and returns its index.
func (c *cluster) leader(t *testing.T, ctx context.Context) (at int) {
	t.Helper()
	eventually(t, "a member leads", func() error {
		for at = range members {
			if c.leads(ctx, at) {
				return nil
			}
		}
		return errors.New("no leader")
	})
	return at
}

// waitForEvents waits until the watch has reported this many more new objects.
func (f *follower) waitForEvents(t *testing.T, more int) {
	t.Helper()
	count := func() int {
		f.mutex.Lock()
		defer f.mutex.Unlock()
		return len(f.added)
	}
	wanted := count() + more
	eventually(t, "the watch continues", func() error {
		if count() < wanted {
			return errors.New("too few events")
		}
		return nil
	})
}
