// The stage `robustness` copies this file into etcd's package `failpoint`.
//
// etcd's black hole blocks only the connections to a member. Quorate then uses those from the member, which keeps up with the
// others. The fault that needs a lagging member therefore also pauses that member.

package failpoint

import (
	"context"
	"errors"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.uber.org/zap"
)

// pauseUntilSnapshot pauses a member until it lacks more entries than the log of the others must keep.
func pauseUntilSnapshot(ctx context.Context, cluster *e2e.EtcdProcessCluster, member e2e.EtcdProcess) error {
	others := slices.DeleteFunc(cluster.EndpointsGRPC(), func(url string) bool { return url == member.Config().ClientURL })
	client, err := clientv3.New(clientv3.Config{Endpoints: others, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer client.Close()
	if err := member.Pause(); err != nil {
		return err
	}
	err = awaitRevisions(ctx, client, int64(entriesToGuaranteeSnapshot(*cluster.Cfg)))
	return errors.Join(err, member.Resume())
}

// awaitRevisions waits until the revision has grown by more than count.
func awaitRevisions(ctx context.Context, client *clientv3.Client, count int64) error {
	first, err := latestRevisionForEndpoint(ctx, client)
	for latest := first; err == nil && latest <= first+count; {
		time.Sleep(100 * time.Millisecond)
		latest, err = latestRevisionForEndpoint(ctx, client)
	}
	return err
}
