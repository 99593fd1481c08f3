// The stage `integration` copies this file into etcd's test framework. There it runs each member as a process of ETCD_BIN.

package integration

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync/atomic"

	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
)

// external has the further fields of a Member.
type external struct {
	options       MemberConfig
	bridgeAddress string
	// isDiscarded is true if the member never starts again, so it need not stop in order.
	isDiscarded bool
}

// reservedAddress stands in for the listener of a member, which the process opens itself.
type reservedAddress string

func (a reservedAddress) Accept() (net.Conn, error) { return nil, net.ErrClosed }
func (a reservedAddress) Close() error              { return nil }
func (a reservedAddress) Addr() net.Addr            { return a }
func (a reservedAddress) Network() string           { return "tcp" }
func (a reservedAddress) String() string            { return string(a) }

var usedPorts atomic.Int32

// nextPort needs no check, because each test has a network of its own.
func nextPort() string { return strconv.Itoa(22000 + int(usedPorts.Add(1))) }

func NewLocalListener(testutil.TB) net.Listener { return reservedAddress("localhost:" + nextPort()) }

func NewListenerWithAddr(_ testutil.TB, address string) net.Listener { return reservedAddress(address) }

// listenGRPC chooses the member's address for gRPC, and opens the bridge through which a test cuts connections.
func (m *Member) listenGRPC() error {
	m.UseTCP = true
	host := "localhost"
	if m.UseIP {
		host = "127.0.0.1"
	}
	if m.Port == "" {
		m.Port = nextPort()
	}
	address := net.JoinHostPort(host, m.Port)
	m.GRPCListener = reservedAddress(address)
	m.GRPCURL = m.clientScheme() + "://" + address
	if !m.UseBridge {
		return nil
	}
	if m.bridgeAddress == "" {
		m.bridgeAddress = net.JoinHostPort(host, nextPort())
	}
	listener, err := net.Listen("tcp", m.bridgeAddress)
	if err != nil {
		return err
	}
	m.GRPCBridge = newBridge(dialer{network: "tcp", addr: address}, listener)
	m.GRPCURL = m.clientScheme() + "://" + m.bridgeAddress
	return nil
}

// Launch starts the process. It does not wait for a quorum.
func (m *Member) Launch() (err error) {
	isRestart := m.Server != nil
	if m.Server, err = startServer(m, m.flags()); err != nil {
		return err
	}
	// A removed member ends after its restart, and the tests wait for that.
	if !m.Server.runs() && !isRestart {
		return fmt.Errorf("the member has ended: %v", m.Server.process.ProcessState)
	}
	m.Closed = false
	if m.GRPCURL != "" && m.Client == nil {
		m.Client, err = NewClientV3(m)
	}
	return err
}

// Close stops the process.
func (m *Member) Close() {
	if m.GRPCBridge != nil {
		m.GRPCBridge.Close()
		m.GRPCBridge = nil
	}
	if m.ServerClient != nil {
		m.ServerClient.Close()
		m.ServerClient = nil
	}
	if m.Server != nil {
		m.Server.stop(m.isDiscarded)
	}
	m.Closed = true
}

func (m *Member) Pause()                                   { needsEmbedded("Pause") }
func (m *Member) Resume()                                  { needsEmbedded("Resume") }
func (m *Member) InjectPartition(testutil.TB, ...*Member)  { needsEmbedded("InjectPartition") }
func (m *Member) RecoverPartition(testutil.TB, ...*Member) { needsEmbedded("RecoverPartition") }

// flags says on the command line what the framework has put into the member's fields.
func (m *Member) flags() []string {
	var flags []string
	set := func(name string, value any) { flags = append(flags, fmt.Sprintf("--%s=%v", name, value)) }
	setIf := func(isSet bool, name string, value any) {
		if isSet {
			set(name, value)
		}
	}
	listened := m.ClientURLs.StringSlice()
	if m.GRPCListener != nil {
		listened = append(listened, m.clientScheme()+"://"+m.GRPCListener.Addr().String())
	}
	set("name", m.Name)
	set("data-dir", m.DataDir)
	set("listen-client-urls", strings.Join(listened, ","))
	set("advertise-client-urls", m.ClientURLs.String())
	set("listen-peer-urls", m.PeerURLs.String())
	set("initial-advertise-peer-urls", m.PeerURLs.String())
	set("initial-cluster", m.InitialPeerURLsMap.String())
	set("initial-cluster-token", m.InitialClusterToken)
	setIf(!m.NewCluster, "initial-cluster-state", "existing")
	set("force-new-cluster", m.ForceNewCluster)
	set("strict-reconfig-check", m.StrictReconfigCheck)
	set("heartbeat-interval", m.TickMs)
	set("election-timeout", int(m.TickMs)*m.ElectionTicks)
	set("snapshot-count", m.SnapshotCount)
	set("auth-token", m.AuthToken)
	set("bcrypt-cost", m.BcryptCost)
	set("unsafe-no-fsync", true)
	set("max-txn-ops", m.MaxTxnOps)
	set("max-request-bytes", m.MaxRequestBytes)
	set("max-learners", m.MaxLearners)
	set("feature-gates", fmt.Sprintf("InitialCorruptCheck=true,LeaseCheckpoint=%v,LeaseCheckpointPersist=%v",
		m.options.EnableLeaseCheckpoint, m.options.LeaseCheckpointPersist))
	setIf(m.SnapshotCatchUpEntries != etcdserver.DefaultSnapshotCatchUpEntries, "snapshot-catchup-entries", m.SnapshotCatchUpEntries)
	setIf(m.QuotaBackendBytes != 0, "quota-backend-bytes", m.QuotaBackendBytes)
	setIf(m.BackendBatchInterval != 0, "backend-batch-interval", m.BackendBatchInterval)
	setIf(m.options.GRPCKeepAliveMinTime != 0, "grpc-keepalive-min-time", m.options.GRPCKeepAliveMinTime)
	setIf(m.options.GRPCKeepAliveInterval != 0, "grpc-keepalive-interval", m.options.GRPCKeepAliveInterval)
	setIf(m.options.GRPCKeepAliveTimeout != 0, "grpc-keepalive-timeout", m.options.GRPCKeepAliveTimeout)
	// Some tests set this interval in a variable of their own process.
	set("watch-progress-notify-interval", cmp.Or(m.WatchProgressNotifyInterval, v3rpc.GetProgressReportInterval()))
	setIf(m.CorruptCheckTime != 0, "corrupt-check-time", m.CorruptCheckTime)
	setIf(m.Metrics != "", "metrics", m.Metrics)
	for prefix, info := range map[string]*transport.TLSInfo{"": m.ClientTLSInfo, "peer-": m.PeerTLSInfo} {
		if info == nil || info.CertFile == "" {
			continue
		}
		set(prefix+"cert-file", info.CertFile)
		var ciphers []string
		for _, id := range info.CipherSuites {
			ciphers = append(ciphers, tls.CipherSuiteName(id))
		}
		setIf(ciphers != nil, "cipher-suites", strings.Join(ciphers, ","))
		set(prefix+"key-file", info.KeyFile)
		set(prefix+"client-cert-auth", info.ClientCertAuth)
		setIf(info.TrustedCAFile != "", prefix+"trusted-ca-file", info.TrustedCAFile)
		setIf(info.CRLFile != "", strings.Replace(prefix+"client-crl-file", "peer-client", "peer", 1), info.CRLFile)
		setIf(info.ClientCertFile != "", prefix+"client-cert-file", info.ClientCertFile)
		setIf(info.ClientKeyFile != "", prefix+"client-key-file", info.ClientKeyFile)
	}
	return flags
}
