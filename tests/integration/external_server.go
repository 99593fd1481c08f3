// The stage `integration` copies this file into etcd's test framework. There it answers the questions of tests about a process.

package integration

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coreos/go-semver/semver"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/storage/backend"
)

const (
	// portPatience is the longest wait for the client port. A member without a quorum may not open it.
	portPatience = 10 * time.Second
	stopPatience = 5 * time.Second
	pollPause    = 10 * time.Millisecond
)

var waitForReady = grpc.WaitForReady(true)

// ExternalServer has the methods of etcd's server that the tests call.
type ExternalServer struct {
	Cfg     config.ServerConfig
	process *exec.Cmd
	url     string
	tls     *tls.Config
	ready   chan struct{}
	stopped chan struct{}
	// The member's last answers. It gives none while it is stopped, or demands a login.
	id, leader atomic.Uint64

	mutex  sync.Mutex
	client *clientv3.Client
}

func needsEmbedded(method string) { panic("this needs a server in the test's process: " + method) }

func startServer(m *Member, flags []string) (*ExternalServer, error) {
	s := &ExternalServer{Cfg: m.ServerConfig, url: m.ClientURLs[0].String(), ready: make(chan struct{}), stopped: make(chan struct{})}
	if m.ClientTLSInfo != nil {
		// Some tests have certificates that no client accepts.
		s.tls, _ = m.ClientTLSInfo.ClientConfig()
	}
	s.process = exec.Command(os.Getenv("ETCD_BIN"), flags...)
	// Without the variables of the stage, which the member would take for its flags.
	s.process.Env = []string{}
	s.process.Stderr = os.Stderr
	if err := s.process.Start(); err != nil {
		return nil, err
	}
	go func() {
		s.process.Wait()
		close(s.stopped)
	}()
	go s.awaitPort(m.ClientURLs[0].Host)
	select {
	case <-s.stopped:
	case <-s.ready:
	case <-time.After(portPatience):
	}
	return s, nil
}

func (s *ExternalServer) awaitPort(address string) {
	for ; s.runs(); time.Sleep(pollPause) {
		if connection, err := net.Dial("tcp", address); err == nil {
			connection.Close()
			close(s.ready)
			return
		}
	}
}

func (s *ExternalServer) runs() bool {
	select {
	case <-s.stopped:
		return false
	default:
		return true
	}
}

func (s *ExternalServer) stop(atOnce bool) {
	s.mutex.Lock()
	if s.client != nil {
		s.client.Close()
		s.client = nil
	}
	s.mutex.Unlock()
	if !atOnce {
		s.process.Process.Signal(syscall.SIGTERM)
		select {
		case <-s.stopped:
		case <-time.After(stopPatience):
		}
	}
	s.process.Process.Kill()
	<-s.stopped
}

func (s *ExternalServer) maintenance() (pb.MaintenanceClient, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if !s.runs() {
		return nil, os.ErrProcessDone
	}
	if s.client == nil {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{s.url}, TLS: s.tls, Logger: zap.NewNop()})
		if err != nil {
			return nil, err
		}
		s.client = client
	}
	return pb.NewMaintenanceClient(s.client.ActiveConnection()), nil
}

// status is nil if the member does not answer.
func (s *ExternalServer) status() *pb.StatusResponse {
	maintenance, err := s.maintenance()
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	status, err := maintenance.Status(ctx, &pb.StatusRequest{}, waitForReady)
	if err != nil {
		return nil
	}
	s.id.Store(status.Header.MemberId)
	s.leader.Store(status.Leader)
	return status
}

func (s *ExternalServer) MemberID() types.ID {
	for try := 0; try < 100 && s.id.Load() == 0 && s.runs() && s.status() == nil; try++ {
		time.Sleep(pollPause)
	}
	return types.ID(s.id.Load())
}

func (s *ExternalServer) Lead() uint64 {
	s.status()
	return s.leader.Load()
}

func (s *ExternalServer) Leader() types.ID             { return types.ID(s.Lead()) }
func (s *ExternalServer) AppliedIndex() uint64         { return s.status().GetRaftAppliedIndex() }
func (s *ExternalServer) StopNotify() <-chan struct{}  { return s.stopped }
func (s *ExternalServer) ReadyNotify() <-chan struct{} { return s.ready }

// ClusterVersion is nil until the cluster has agreed on one.
func (s *ExternalServer) ClusterVersion() *semver.Version {
	if !s.runs() {
		// The framework waits for the version of each member, also of a removed one.
		return &semver.Version{}
	}
	client := http.Client{Timeout: time.Second, Transport: &http.Transport{TLSClientConfig: s.tls, DisableKeepAlives: true}}
	response, err := client.Get(s.url + "/version")
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	var versions struct{ Etcdcluster string }
	if json.NewDecoder(response.Body).Decode(&versions) != nil {
		return nil
	}
	version, _ := semver.NewVersion(versions.Etcdcluster)
	return version
}

func (s *ExternalServer) Alarm(ctx context.Context, request *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	maintenance, err := s.maintenance()
	if err != nil {
		return nil, err
	}
	return maintenance.Alarm(ctx, request, waitForReady)
}

func (s *ExternalServer) Backend() (none backend.Backend) {
	needsEmbedded("Backend")
	return
}

func (s *ExternalServer) CorruptionChecker() (none etcdserver.CorruptionChecker) {
	needsEmbedded("CorruptionChecker")
	return
}

func (s *ExternalServer) TryTransferLeadershipOnShutdown() (none error) {
	needsEmbedded("TryTransferLeadershipOnShutdown")
	return
}

func (s *ExternalServer) FirstCommitInTermNotify() (none <-chan struct{}) {
	needsEmbedded("FirstCommitInTermNotify")
	return
}
