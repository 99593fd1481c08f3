package goclient

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/v3"

	"quorate.invalid/ports"
)

const (
	alertsFile    = "../../server/packaging/monitoring/alerts.yml"
	dashboardFile = "../../server/packaging/monitoring/dashboard.json"
)

// The metrics, with their labels, that etcd's mixin and the public dashboards for etcd use.
var public = map[string][]string{
	"etcd_debugging_mvcc_db_total_size_in_bytes":          nil,
	"etcd_debugging_snap_save_total_duration_seconds_sum": nil,
	"etcd_disk_backend_commit_duration_seconds_bucket":    {"le"},
	"etcd_disk_backend_commit_duration_seconds_sum":       nil,
	"etcd_disk_wal_fsync_duration_seconds_bucket":         {"le"},
	"etcd_disk_wal_fsync_duration_seconds_sum":            nil,
	"etcd_mvcc_db_total_size_in_bytes":                    nil,
	"etcd_mvcc_db_total_size_in_use_in_bytes":             nil,
	"etcd_network_client_grpc_received_bytes_total":       nil,
	"etcd_network_client_grpc_sent_bytes_total":           nil,
	"etcd_network_peer_received_bytes_total":              {"From"},
	"etcd_network_peer_round_trip_time_seconds_bucket":    {"To", "le"},
	"etcd_network_peer_sent_bytes_total":                  {"To"},
	"etcd_network_peer_sent_failures_total":               {"To"},
	"etcd_server_has_leader":                              nil,
	"etcd_server_leader_changes_seen_total":               nil,
	"etcd_server_proposals_applied_total":                 nil,
	"etcd_server_proposals_committed_total":               nil,
	"etcd_server_proposals_failed_total":                  nil,
	"etcd_server_proposals_pending":                       nil,
	"etcd_server_quota_backend_bytes":                     nil,
	"grpc_server_handled_total":                           {"grpc_code", "grpc_method", "grpc_service", "grpc_type"},
	"grpc_server_handling_seconds_bucket":                 {"grpc_method", "grpc_service", "grpc_type", "le"},
	"grpc_server_started_total":                           {"grpc_method", "grpc_service", "grpc_type"},
	"process_resident_memory_bytes":                       nil,
}

// The alerts of etcd's mixin.
var publicAlerts = []string{
	"etcdDatabaseHighFragmentationRatio", "etcdDatabaseQuotaLowSpace", "etcdExcessiveDatabaseGrowth",
	"etcdGRPCRequestsSlow", "etcdHighCommitDurations", "etcdHighFsyncDurations", "etcdHighNumberOfFailedGRPCRequests",
	"etcdHighNumberOfFailedProposals", "etcdHighNumberOfLeaderChanges", "etcdInsufficientMembers",
	"etcdMemberCommunicationSlow", "etcdMembersDown", "etcdNoLeader",
}

// An alert or a query of the dashboard.
type query struct{ name, expression string }

// Prometheus' own engine evaluates our alerts and our dashboard on the metrics of a cluster: under load, with an alarm,
// without one member, and without a majority.
func TestMonitoring(t *testing.T) {
	alerts := readAlerts(t)
	members := startCluster(t, 3)
	data := newScrapes()
	ctx, cancel := context.WithTimeout(context.Background(), 4*patience)
	defer cancel()
	// Members probe each other once a second. So the load goes on until a probe is between two scrapes.
	const probed = "rate(etcd_network_peer_round_trip_time_seconds_count[1m]) > 0"
	for round := 0; round < 4 || len(data.evaluate(t, probed)) == 0; round++ {
		load(t, ctx, members, round)
		data.scrape(t, members)
	}
	expectAlerts(t, data, alerts)

	client := dial(t, members[0])
	alarm := &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_ACTIVATE, Alarm: etcdserverpb.AlarmType_NOSPACE, MemberID: 7}
	_, err := etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).Alarm(ctx, alarm)
	must(t, err)
	awaitAlert(t, ctx, members, alerts, "quorateFindingIsFault")
	data.scrape(t, members)
	expectAlerts(t, data, alerts, "quorateAlarmRaised")
	for _, alert := range alerts {
		for _, part := range operands(t, alert.expression) {
			expectValue(t, data, query{alert.name, part})
		}
	}
	for _, panel := range readDashboard(t) {
		for _, part := range operands(t, panel.expression) {
			expectValue(t, data, query{panel.name, part})
		}
	}
	_, err = client.AlarmDisarm(ctx, &clientv3.AlarmMember{})
	must(t, err)

	stopFollower(t, ctx, members)
	data.scrape(t, members)
	expectAlerts(t, data, alerts, "etcdMembersDown")
	stopFollower(t, ctx, members)
	for data.scrape(t, members); len(data.evaluate(t, "etcd_server_has_leader == 0")) == 0; data.scrape(t, members) {
		if ctx.Err() != nil {
			t.Fatal("a member without a majority has a leader")
		}
		time.Sleep(500 * time.Millisecond)
	}
	expectAlerts(t, data, alerts, "etcdInsufficientMembers", "etcdMembersDown", "etcdNoLeader")

	// Some of these series exist only after a peer was lost.
	for name, labels := range public {
		if !data.has(name, labels) {
			t.Errorf("there is no metric %s with the labels %v", name, labels)
		}
	}
}

func readAlerts(t *testing.T) []query {
	t.Helper()
	groups, errs := rulefmt.ParseFile(alertsFile, false, model.UTF8Validation)
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	var alerts []query
	var names []string
	for _, group := range groups.Groups {
		for _, rule := range group.Rules {
			alerts = append(alerts, query{rule.Alert, rule.Expr})
			names = append(names, rule.Alert)
		}
	}
	for _, name := range publicAlerts {
		if !slices.Contains(names, name) {
			t.Errorf("there is no alert %s", name)
		}
	}
	return alerts
}

// The queries of all panels and variables of the dashboard, as Grafana sends them.
func readDashboard(t *testing.T) []query {
	t.Helper()
	text, err := os.ReadFile(dashboardFile)
	must(t, err)
	var dashboard struct {
		Templating struct {
			List []struct {
				Name  string
				Query json.RawMessage
			}
		}
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	must(t, json.Unmarshal(text, &dashboard))
	chosen := strings.NewReplacer("$__rate_interval", "2m", "$job", "etcd", "$instance", ".+")
	var queries []query
	labelValues := regexp.MustCompile(`label_values\((.*), (\w+)\)`)
	for _, variable := range dashboard.Templating.List {
		var labels struct{ Query string }
		if json.Unmarshal(variable.Query, &labels) == nil {
			parts := labelValues.FindStringSubmatch(labels.Query)
			queries = append(queries, query{variable.Name, chosen.Replace(fmt.Sprintf("count by (%s) (%s)", parts[2], parts[1]))})
		}
	}
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries = append(queries, query{panel.Title, chosen.Replace(target.Expr)})
		}
	}
	return queries
}

// The parts of an expression that it compares with each other. These have values even if the whole expression has none.
// Without a comparison, the expression itself.
func operands(t *testing.T, expression string) []string {
	t.Helper()
	parsed, err := parser.ParseExpr(expression)
	must(t, err)
	var found []string
	parser.Inspect(parsed, func(node parser.Node, _ []parser.Node) error {
		if binary, ok := node.(*parser.BinaryExpr); ok && binary.Op.IsComparisonOperator() {
			found = append(found, binary.LHS.String(), binary.RHS.String())
		}
		return nil
	})
	if len(found) == 0 {
		return []string{expression}
	}
	return found
}

func expectValue(t *testing.T, data *scrapes, checked query) {
	t.Helper()
	for _, sample := range data.evaluate(t, checked.expression) {
		if !math.IsNaN(sample.F) {
			return
		}
	}
	t.Errorf("%s has no value: %s", checked.name, checked.expression)
}

// Scrapes until an alert would fire. The members examine their cluster only every few seconds.
// Each scrape advances the time of the queries. So these scrapes stay apart, and the load stays within the ranges of the others.
func awaitAlert(t *testing.T, ctx context.Context, members []*member, alerts []query, name string) {
	t.Helper()
	data := newScrapes()
	alert := alerts[slices.IndexFunc(alerts, func(alert query) bool { return alert.name == name })]
	for len(data.evaluate(t, alert.expression)) == 0 {
		if ctx.Err() != nil {
			t.Fatalf("%s does not fire", name)
		}
		time.Sleep(2 * time.Second)
		data.scrape(t, members)
	}
}

// Checks which alerts would fire now, except those that depend on the speed of this machine, or on the time of an examination.
func expectAlerts(t *testing.T, data *scrapes, alerts []query, expected ...string) {
	t.Helper()
	speed := regexp.MustCompile("Changes|Delayed|Durations|Failed|Finding|Hangs|Slow")
	var firing []string
	for _, alert := range alerts {
		if !speed.MatchString(alert.name) && len(data.evaluate(t, alert.expression)) > 0 {
			firing = append(firing, alert.name)
		}
	}
	slices.Sort(firing)
	equal(t, "alerts", fmt.Sprint(slices.Compact(firing)), fmt.Sprint(expected))
}

func startCluster(t *testing.T, size int) []*member {
	t.Helper()
	var members []*member
	var peers, cluster []string
	for at := range size {
		members = append(members, newMember(t))
		peers = append(peers, fmt.Sprintf("http://127.0.0.1:%d", ports.Free(t)))
		cluster = append(cluster, fmt.Sprintf("m%d=%s", at, peers[at]))
	}
	for at, m := range members {
		// On a busy machine, a shorter election timeout causes elections.
		m.launch(t, fmt.Sprintf("--name=m%d", at), "--listen-peer-urls="+peers[at], "--initial-advertise-peer-urls="+peers[at],
			"--initial-cluster="+strings.Join(cluster, ","), "--election-timeout=4000", "--metrics=extensive")
	}
	for _, m := range members {
		m.waitReady(t)
	}
	return members
}

// Requests of many kinds to each member.
func load(t *testing.T, ctx context.Context, members []*member, round int) {
	t.Helper()
	for _, m := range members {
		client := dial(t, m)
		lease, err := client.Grant(ctx, 60)
		must(t, err)
		watch := client.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithRev(1))
		for at := range 3 {
			_, err := client.Put(ctx, fmt.Sprint("k", at), fmt.Sprint(round), clientv3.WithLease(lease.ID))
			must(t, err)
		}
		events := <-watch
		must(t, events.Err())
		_, err = client.Get(ctx, "k", clientv3.WithPrefix())
		must(t, err)
		_, err = client.Txn(ctx).Then(clientv3.OpDelete("k0"), clientv3.OpPut("k1", "")).Commit()
		must(t, err)
		_, err = client.KeepAliveOnce(ctx, lease.ID)
		must(t, err)
		_, err = client.Revoke(ctx, lease.ID)
		must(t, err)
	}
}

// Kills a running member that does not lead.
func stopFollower(t *testing.T, ctx context.Context, members []*member) {
	t.Helper()
	for _, m := range members {
		select {
		case <-m.done:
			continue
		default:
		}
		status, err := dial(t, m).Status(ctx, m.url)
		must(t, err)
		if status.Leader != 0 && status.Leader != status.Header.MemberId {
			must(t, m.command.Process.Kill())
			<-m.done
			return
		}
	}
	t.Fatal("there is no follower")
}
