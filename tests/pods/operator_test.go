package pods

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"
)

// operator changes a release at random. It never deletes the last copy of an acknowledged write.
type operator struct {
	*release
	*rand.Rand
	// force lets Helm 4 change fields that kubectl has changed.
	force string
}

// TestRandomOperator checks the chart's three rules after each step. SEED is the first seed, and SEQUENCES their number.
func TestRandomOperator(t *testing.T) {
	startKubernetes(t)
	first, _ := strconv.ParseUint(os.Getenv("SEED"), 10, 64)
	sequences, err := strconv.ParseUint(os.Getenv("SEQUENCES"), 10, 64)
	if err != nil {
		sequences = 2
	}
	for seed := first; seed < first+sequences; seed++ {
		t.Run(fmt.Sprint("SEED=", seed), func(t *testing.T) {
			t.Parallel()
			helm := 3 + int(seed%2)
			o := operator{release: newRelease(t, fmt.Sprint("seed", seed), helm), Rand: rand.New(rand.NewPCG(seed, 0))}
			if helm == 4 {
				o.force = " --force-conflicts "
			}
			o.sequence()
		})
	}
}

func (o operator) sequence() {
	archive := "--set archive.url=file:///store/archive,env.ETCD_ARCHIVE_INTERVAL=1s,resources.requests.cpu=10m"
	o.run("kubectl create secret generic root --from-literal=password=secret\n" +
		"helm install shop server/packaging/helm --set auth.secret=root,image=" + image + cheapLogins + o.withStore() + archive)
	o.writing(o.settle)
	o.check()
	steps := []struct {
		name string
		run  func()
	}{
		{"upgrade", o.upgrade}, {"failing upgrade", o.failingUpgrade}, {"rollback", o.rollback}, {"helm scale", o.helmScale},
		{"kubectl scale", o.kubectlScale}, {"deleted pods", o.deletePods}, {"lost volume", o.loseOneVolume},
		{"reinstall", o.reinstall}, {"restore", nil},
	}
	for range 10 {
		step := steps[o.IntN(len(steps))]
		o.t.Log(step.name, "with", o.replicas(), "members and", len(o.acknowledged), "keys")
		if step.run == nil {
			o.restore()
			step.run = func() {}
		}
		o.writing(func() {
			step.run()
			o.settle()
		})
		o.check()
	}
	o.archived()
}

func (o operator) upgrade() {
	o.run(fmt.Sprint(upgrade, o.force, "--set-string podAnnotations.round=", o.Uint32()))
}

func (o operator) failingUpgrade() {
	deployed := o.revisions("deployed")[0]
	change := []string{
		// The hook removes members, and then the API server refuses the StatefulSet.
		"--set replicas=1,persistence.size=16Gi",
		// The first new pod crashes.
		"--set env.ETCD_ELECTION_TIMEOUT=typo --wait --timeout=25s",
	}[o.IntN(2)]
	o.refused(upgrade+o.force+change, "UPGRADE FAILED")
	o.run("helm rollback shop " + deployed + o.force)
}

// revisions returns the numbers of the revisions whose status matches this pattern.
func (o operator) revisions(status string) []string {
	return strings.Fields(o.run(`helm history shop | awk -F '\t' '$3 ~ /` + status + `/ { print $1 }'`))
}

func (o operator) rollback() {
	// Helm also calls a failed revision superseded.
	var sound []string
	for _, revision := range o.revisions("deployed|superseded") {
		if values := o.run("helm get values shop --revision " + revision); !strings.Contains(values, "typo") && !strings.Contains(values, "16Gi") {
			sound = append(sound, revision)
		}
	}
	o.run("helm rollback shop " + sound[o.IntN(len(sound))] + o.force)
}

func (o operator) helmScale() { o.run(fmt.Sprint(upgrade, o.force, "--set replicas=", 1+o.IntN(5))) }

func (o operator) kubectlScale() {
	declared, size := o.replicas(), o.IntN(6)
	o.run(fmt.Sprint("kubectl scale statefulset shop-etcd --replicas=", size))
	o.await(fmt.Sprintf("[ $(kubectl get pods %s -o name | wc -l) = %d ]; sleep 5", members, size))
	o.run(fmt.Sprint("kubectl scale statefulset shop-etcd --replicas=", declared))
}

func (o operator) deletePods() {
	replicas, pods := o.replicas(), ""
	for _, at := range o.Perm(replicas)[:1+o.IntN(replicas)] {
		pods += fmt.Sprint(" shop-etcd-", at)
	}
	o.run(fmt.Sprint("kubectl delete pod --grace-period=", []int{1, 30}[o.IntN(2)], pods))
}

func (o operator) loseOneVolume() {
	if o.replicas() < 3 {
		o.run(upgrade + o.force + "--set replicas=3")
		o.settle()
	}
	o.loseVolume(o.IntN(o.replicas()))
}

// reinstall chooses a size with a majority of the old members.
func (o operator) reinstall() {
	majority := o.replicas()/2 + 1
	o.uninstall()
	o.run(fmt.Sprint("helm install shop server/packaging/helm -f values.yaml --set restore.url=,replicas=", majority+o.IntN(6-majority)))
	o.findService()
}

// restore runs without the client, so the backup has each acknowledged key.
func (o operator) restore() {
	source := "--set restore.url=file:///store/archive --set-json 'restore.flags=[\"--to-time=now\"]'"
	if o.IntN(2) == 0 {
		o.archived()
	} else {
		o.run(o.block("/dev/stdout") + "\ncp backup.db store/a.db")
		source = "--set restore.url=file:///store/a.db --set-json 'restore.flags=[]'"
	}
	o.run(o.restoreBlock("helm get values"))
	o.run(fmt.Sprint("helm install shop server/packaging/helm -f values.yaml ", source, " --set replicas=", 1+o.IntN(5)))
}
