package kube

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"quorate.invalid/ports"
)

const (
	members = 3
	// How long a member is away: longer than its peers need to elect another leader.
	away = 3 * time.Second
	// An election takes up to two election timeouts, by default 1 s each. The apiserver notices a dead connection only
	// when its health check times out after 2 s, and then retries.
	unreadyMax = 20 * time.Second
)

// cluster has three members with mutual TLS, and the means to inject faults.
type cluster struct {
	*world
	pki     *authority
	network *network
	urls    []string // client URLs
	peers   []string // advertised peer URLs, those of the proxies
	admin   *clientv3.Client
}

func TestCluster(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	c := startCluster(t)
	client := kubernetes.NewForConfigOrDie(c.config)
	before := list(t, ctx, client, metav1.ListOptions{LabelSelector: createdByUs})
	seen := follow(ctx, client, before.ResourceVersion)
	probe := startProbe(ctx, c.config)
	load := startLoad(ctx, client, 4)
	load.waitForWrites(t, 50)
	load.longestPause()
	probe.longest()

	for _, fault := range []struct {
		name string
		run  func(t *testing.T, at int)
	}{
		{"killed", func(t *testing.T, at int) {
			c.members[at].kill(t)
			time.Sleep(away)
			c.members[at].start(t)
		}},
		{"paused", func(t *testing.T, at int) {
			c.members[at].signal(t, syscall.SIGSTOP)
			time.Sleep(away)
			c.members[at].signal(t, syscall.SIGCONT)
		}},
		{"cut off", func(t *testing.T, at int) {
			c.network.isolate(at)
			time.Sleep(away)
			c.network.isolate(-1)
		}},
		{"replaced", func(t *testing.T, at int) { c.replace(t, ctx, at) }},
	} {
		for at := range members {
			leads := c.leads(ctx, at)
			fault.run(t, at)
			eventually(t, "all members are healthy", func() error { return c.healthy(ctx) })
			eventually(t, "the apiserver is ready by itself", func() error { return c.ready(ctx) })
			load.waitForWrites(t, 30)
			unready := probe.longest()
			t.Logf("member %d %s (leader: %v): writes paused for %v, the apiserver was unready for %v",
				at, fault.name, leads, load.longestPause().Round(time.Millisecond), unready.Round(time.Millisecond))
			if unready > unreadyMax {
				t.Errorf("the apiserver was unready for %v", unready)
			}
		}
	}

	load.finish(t, ctx)
	seen.check(t, ctx, client)
	t.Logf("%d writes acknowledged, all there; each of %d objects was seen once, over %d watches",
		load.acknowledged.Load(), len(seen.added), seen.watches)
}

// startCluster starts the members, and an apiserver that uses them.
func startCluster(t *testing.T) *cluster {
	c := startMembers(t)
	c.startAPIServer(t, c.urls, "--etcd-compaction-interval=5m")
	return c
}

func startMembers(t *testing.T) *cluster {
	return startMembersOf(t, binary(t, "ETCD_BIN"), "--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s")
}

func startMembersOf(t *testing.T, program string, flags ...string) *cluster {
	dir := t.TempDir()
	pki := newAuthority(t, dir)
	c := &cluster{world: &world{dir: dir}, pki: pki, network: newNetwork()}
	pki.issue(t, "client")
	file := func(name string) string { return filepath.Join(dir, name) }
	var all []string
	var listen []string
	for at := range members {
		port := ports.Free(t)
		listen = append(listen, fmt.Sprintf("https://127.0.0.1:%d", port))
		c.urls = append(c.urls, fmt.Sprintf("https://127.0.0.1:%d", ports.Free(t)))
		c.peers = append(c.peers, fmt.Sprintf("https://127.0.0.1:%d", c.network.proxy(t, at, port)))
		all = append(all, fmt.Sprintf("node%d=%s", at, c.peers[at]))
	}
	for at := range members {
		name := fmt.Sprintf("node%d", at)
		pki.issue(t, name)
		c.members = append(c.members, &process{
			name: name, log: file(name + ".log"), program: program, readyLine: "ready to serve client requests",
			args: append([]string{
				"--name=" + name, "--data-dir=" + file(name),
				"--listen-client-urls=" + c.urls[at], "--advertise-client-urls=" + c.urls[at],
				"--listen-peer-urls=" + listen[at], "--initial-advertise-peer-urls=" + c.peers[at],
				"--initial-cluster=" + strings.Join(all, ","),
				"--cert-file=" + file(name+".crt"), "--key-file=" + file(name+".key"),
				"--trusted-ca-file=" + file("ca.crt"), "--client-cert-auth=true",
				"--peer-cert-file=" + file(name+".crt"), "--peer-key-file=" + file(name+".key"),
				"--peer-trusted-ca-file=" + file("ca.crt"), "--peer-client-cert-auth=true",
				"--snapshot-count=10000",
			}, flags...),
		})
	}
	c.network.members = c.members
	var starts sync.WaitGroup
	for _, member := range c.members {
		starts.Go(func() { member.start(t) })
		t.Cleanup(func() { member.stop() })
	}
	starts.Wait()
	if t.Failed() {
		t.FailNow()
	}
	c.admin = c.dial(t, c.urls)
	t.Cleanup(func() { c.admin.Close() })
	t.Cleanup(func() {
		if t.Failed() {
			c.printLogs(t)
		}
	})
	return c
}

// leads reports whether a member is the leader.
func (c *cluster) leads(ctx context.Context, at int) bool {
	short, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	status, err := c.admin.Status(short, c.urls[at])
	return err == nil && status.Leader == status.Header.MemberId
}

// healthy checks that each member votes and follows a leader.
func (c *cluster) healthy(ctx context.Context) error {
	for _, url := range c.urls {
		if err := c.ask(ctx, url); err != nil {
			return fmt.Errorf("%s: %w", url, err)
		}
	}
	return nil
}

func (c *cluster) ask(ctx context.Context, url string) error {
	short, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	status, err := c.admin.Status(short, url)
	if err != nil {
		return err
	}
	if len(status.Errors) > 0 || status.Leader == 0 || status.IsLearner {
		return fmt.Errorf("%v", status)
	}
	_, err = c.admin.HashKV(short, url, 0)
	return err
}

// replace follows the procedure for a member whose disk was lost: remove it, add it as a learner, promote it.
func (c *cluster) replace(t *testing.T, ctx context.Context, at int) {
	name := c.members[at].name
	c.members[at].kill(t)
	var old uint64
	eventually(t, "the members are listed", func() error {
		short, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		known, err := c.admin.MemberList(short)
		if err != nil {
			return err
		}
		for _, member := range known.Members {
			if member.Name == name {
				old = member.ID
			}
		}
		return nil
	})
	eventually(t, "the member is removed", func() error {
		short, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		_, err := c.admin.MemberRemove(short, old)
		if err != nil && strings.Contains(err.Error(), "member not found") {
			return nil // the response to an earlier try was lost
		}
		return err
	})
	must(t, os.RemoveAll(filepath.Join(c.dir, name)))
	var learner uint64
	eventually(t, "a learner is added", func() error {
		short, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		added, err := c.admin.MemberAddAsLearner(short, []string{c.peers[at]})
		if err != nil {
			return err
		}
		learner = added.Member.ID
		return nil
	})
	args := c.members[at].args
	if last := "--initial-cluster-state=existing"; args[len(args)-1] != last {
		c.members[at].args = append(args, last)
	}
	c.members[at].start(t)
	eventually(t, "the learner is promoted", func() error {
		short, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		_, err := c.admin.MemberPromote(short, learner)
		if err != nil && strings.Contains(err.Error(), "can only promote a learner member") && !strings.Contains(err.Error(), "in sync") {
			return nil // an earlier try has promoted it
		}
		return err
	})
}

// probe polls the readiness of the apiserver.
type probe struct {
	mutex   sync.Mutex
	unready time.Time
	worst   time.Duration
}

func startProbe(ctx context.Context, config *rest.Config) *probe {
	p := &probe{}
	client := kubernetes.NewForConfigOrDie(config)
	go func() {
		for ctx.Err() == nil {
			asked := time.Now()
			short, cancel := context.WithTimeout(ctx, 5*time.Second)
			status := 0
			client.Discovery().RESTClient().Get().AbsPath("/readyz").Do(short).StatusCode(&status)
			cancel()
			p.mutex.Lock()
			if status != http.StatusOK && p.unready.IsZero() {
				p.unready = asked
			}
			if !p.unready.IsZero() {
				p.worst = max(p.worst, time.Since(p.unready))
			}
			if status == http.StatusOK {
				p.unready = time.Time{}
			}
			p.mutex.Unlock()
			time.Sleep(50 * time.Millisecond)
		}
	}()
	return p
}

// longest returns the longest time that the apiserver was not ready since the last call.
func (p *probe) longest() time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	worst := p.worst
	p.worst = 0
	return worst
}

// follower watches config maps, and continues after the last event when a watch ends.
type follower struct {
	mutex    sync.Mutex
	added    map[string]int
	last     uint64
	watches  int
	failures []string
}

func follow(ctx context.Context, client kubernetes.Interface, version string) *follower {
	f := &follower{added: map[string]int{}}
	go func() {
		for ctx.Err() == nil {
			f.mutex.Lock()
			if f.last > 0 {
				version = fmt.Sprint(f.last)
			}
			f.watches++
			f.mutex.Unlock()
			watcher, err := client.CoreV1().ConfigMaps(namespace).Watch(ctx, metav1.ListOptions{
				LabelSelector: createdByUs, ResourceVersion: version,
			})
			if err != nil {
				time.Sleep(100 * time.Millisecond)
				continue
			}
			for event := range watcher.ResultChan() {
				if !f.note(event) {
					break
				}
			}
			watcher.Stop()
		}
	}()
	return f
}

func (f *follower) note(event watch.Event) bool {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	made, is := event.Object.(*corev1.ConfigMap)
	if !is {
		// The watch ended with an error. The next one continues after the last event.
		return false
	}
	var version uint64
	fmt.Sscan(made.ResourceVersion, &version)
	if version <= f.last {
		f.failures = append(f.failures, fmt.Sprintf("%s at %d came after %d", made.Name, version, f.last))
	}
	f.last = version
	if event.Type == watch.Added {
		f.added[made.Name]++
	}
	return true
}

// check waits for the newest event, and checks that each existing object was added exactly once.
func (f *follower) check(t *testing.T, ctx context.Context, client kubernetes.Interface) {
	t.Helper()
	all := list(t, ctx, client, metav1.ListOptions{LabelSelector: createdByUs})
	var newest uint64
	for _, item := range all.Items {
		newest = max(newest, number(t, item.ResourceVersion))
	}
	eventually(t, "the newest event comes", func() error {
		f.mutex.Lock()
		defer f.mutex.Unlock()
		if f.last < newest {
			return fmt.Errorf("at %d of %d", f.last, newest)
		}
		return nil
	})
	f.mutex.Lock()
	defer f.mutex.Unlock()
	for _, failure := range f.failures {
		t.Error(failure)
	}
	for _, item := range all.Items {
		if f.added[item.Name] != 1 {
			t.Errorf("%s was seen being added %d times", item.Name, f.added[item.Name])
		}
	}
	if len(f.added) != len(all.Items) {
		t.Errorf("%d objects were seen, %d are there", len(f.added), len(all.Items))
	}
}
