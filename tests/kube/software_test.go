package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.invalid/ports"
)

// nameless is the certificate of the programs that log in with a password. The JSON gateway refuses one with a name.
const nameless = ""

// application is software that keeps its state in the cluster.
type application interface {
	// work makes the change with this number, and checks that it and all earlier ones are there.
	work(t *testing.T, number int)
	// failOver kills the active instance. Its standby must take over.
	failOver(t *testing.T)
}

// site runs the programs in SOFTWARE_DIR on a cluster with TLS and users.
type site struct {
	*cluster
	programs string
}

// TestSoftware lets real programs work while each member in turn is dead. Then they fail over while the leader is killed.
func TestSoftware(t *testing.T) {
	s := &site{programs: binary(t, "SOFTWARE_DIR")}
	s.cluster = startMembers(t)
	s.enableUsers(t)
	applications := []application{startPatroni(t, s), startVault(t, s), startControlPlane(t, s)}
	number := 0
	work := func() {
		number++
		for _, one := range applications {
			one.work(t, number)
		}
	}
	work()
	for _, member := range s.members {
		t.Log("kill", member.name)
		member.kill(t)
		work()
		member.start(t)
	}
	leader := s.members[s.leader(t, t.Context())]
	t.Log("fail over, and kill the leader", leader.name)
	for _, one := range applications {
		one.failOver(t)
	}
	leader.kill(t)
	work()
	leader.start(t)
	eventually(t, "all members are healthy", func() error { return s.healthy(t.Context()) })
}

// enableUsers gives Patroni and Vault a prefix each. The apiserver has the certificate "client", and all rights.
func (s *site) enableUsers(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	check := func(_ any, err error) { must(t, err) }
	for _, name := range []string{"root", "patroni", "vault"} {
		prefix := "/" + name + "/"
		check(s.admin.RoleAdd(ctx, name))
		check(s.admin.RoleGrantPermission(ctx, name, prefix, clientv3.GetPrefixRangeEnd(prefix), clientv3.PermissionType(clientv3.PermReadWrite)))
		check(s.admin.UserAdd(ctx, name, "password"))
		check(s.admin.UserGrantRole(ctx, name, name))
	}
	check(s.admin.UserAddWithOptions(ctx, "client", "", &clientv3.UserAddOptions{NoPassword: true}))
	check(s.admin.UserGrantRole(ctx, "client", "root"))
	check(s.admin.AuthEnable(ctx))
	s.pki.issue(t, nameless)
}

func (s *site) file(name string) string { return filepath.Join(s.dir, name) }

func (s *site) program(name string) string { return filepath.Join(s.programs, name) }

// settings writes a file with JSON, and returns its path.
func (s *site) settings(t *testing.T, name string, content values) string {
	text, err := json.Marshal(content)
	must(t, err)
	write(t, s.file(name+".json"), text)
	return s.file(name + ".json")
}

// launch starts a program, which ends with the test.
func (s *site) launch(t *testing.T, name, program string, args ...string) *process {
	started := &process{name: name, log: s.file(name + ".log"), program: program, args: args}
	started.start(t)
	t.Cleanup(func() {
		if t.Failed() {
			(&world{members: []*process{started}}).printLogs(t)
		}
		started.stop()
	})
	return started
}

// output runs a command to its end. An error contains the output.
func output(program string, args ...string) (string, error) {
	text, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", filepath.Base(program), err, text)
	}
	return strings.TrimSpace(string(text)), nil
}

// fetch sends an HTTP request. A status other than 200 and 204 is an error.
func fetch(method, url, body string, flags ...string) (string, error) {
	text, err := output("curl", append(flags, "-sS", "--noproxy", "*", "-m", "15", "-w", "%{http_code}", "-X", method, "-d", body, url)...)
	if err != nil {
		return "", err
	}
	if !strings.HasSuffix(text, "200") && !strings.HasSuffix(text, "204") {
		return "", fmt.Errorf("%s %s: %s", method, url, text)
	}
	return text[:len(text)-3], nil
}

// answering waits until one of these addresses answers the path with success, and returns its position.
func answering(t *testing.T, addresses []string, path string) (at int) {
	t.Helper()
	eventually(t, path, func() (err error) {
		for at = range addresses {
			if _, err = fetch("GET", "http://"+addresses[at]+path, ""); err == nil {
				break
			}
		}
		return err
	})
	return at
}

func localAddress(t *testing.T) string { return fmt.Sprintf("127.0.0.1:%d", ports.Free(t)) }
