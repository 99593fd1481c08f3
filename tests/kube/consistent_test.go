package kube

import (
	"context"
	"flag"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

var measure = flag.Bool("measure", false, "also run on etcd, to compare the times in the log")

// TestConsistentList lists a quiet resource from the apiserver's cache while other keys change. Each list must be as new as
// the write before it.
func TestConsistentList(t *testing.T) {
	programs := []string{"ETCD_BIN"}
	if *measure {
		programs = append(programs, "REAL_ETCD_BIN")
	}
	for _, program := range programs {
		t.Run(program, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
			defer cancel()
			world := startOn(t, binary(t, program))
			client, store := kubernetes.NewForConfigOrDie(world.config), world.dial(t, []string{world.url})
			defer store.Close()
			var times []time.Duration
			for range 100 {
				// The lists must not keep step with the apiserver's timer.
				time.Sleep(rand.N(100 * time.Millisecond))
				written, err := store.Put(ctx, "busy", "")
				must(t, err)
				began := time.Now()
				listed, err := client.CoreV1().Secrets(namespace).List(ctx, metav1.ListOptions{})
				must(t, err)
				times = append(times, time.Since(began))
				if version, _ := strconv.ParseInt(listed.ResourceVersion, 10, 64); version < written.Header.Revision {
					t.Fatalf("a list at %q after a write at %d", listed.ResourceVersion, written.Header.Revision)
				}
			}
			slices.Sort(times)
			t.Logf("median %v, p99 %v", times[49], times[98])
		})
	}
}
