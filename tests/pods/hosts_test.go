// Package pods tests kubeadm and the chart on the hosts of the script `hosts`.
package pods

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const (
	image = "localhost/quorate/etcd:v1.0.0-rc.3"
	// patience only ends a test that hangs.
	patience = 6 * time.Minute
)

var allHosts = []string{"n1", "n2", "n3"}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func variable(t *testing.T, name string) string {
	value := os.Getenv(name)
	if value == "" {
		t.Skip(name, "is not set")
	}
	return value
}

// shared is the path, outside the hosts, of a file in their /srv.
func shared(name string) string {
	dir := os.Getenv("KUBELETS")
	if dir == "" {
		dir = "/tmp/quorate-hosts"
	}
	return filepath.Join(dir, "hosts/srv", name)
}

// tryHosts runs the script `hosts`, and returns its standard output.
func tryHosts(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	command := exec.CommandContext(ctx, "./hosts", args...)
	var output, complaints bytes.Buffer
	command.Stdout, command.Stderr, command.WaitDelay = &output, &complaints, time.Second
	if err := command.Run(); err != nil {
		return output.String(), fmt.Errorf("%s: %w\n%s%s", strings.Join(args, " "), err, &output, &complaints)
	}
	return strings.TrimSpace(output.String()), nil
}

func hosts(t *testing.T, args ...string) string {
	t.Helper()
	output, err := tryHosts(args...)
	must(t, err)
	return output
}

// shell runs scripts on one host, after the lines of its profile.
type shell struct {
	t             *testing.T
	host, profile string
}

func (s shell) command(script string) []string {
	return []string{"on", s.host, "bash", "-ec", "PATH=/srv/bin:$PATH\n" + s.profile + "\n" + script}
}

func (s shell) try(script string) (string, error) { return tryHosts(s.command(script)...) }

func (s shell) run(script string) string {
	s.t.Helper()
	return hosts(s.t, s.command(script)...)
}

// await repeats a script until it succeeds.
func (s shell) await(script string) (output string) {
	s.t.Helper()
	eventually(s.t, func() (err error) {
		output, err = s.try(script)
		return err
	})
	return output
}

// refused runs a script that must fail with this text.
func (s shell) refused(script, text string) {
	s.t.Helper()
	if _, err := s.try(script); err == nil || !strings.Contains(strings.Replace(err.Error(), script, "", 1), text) {
		s.t.Fatalf("%s\nhas not failed with %q: %v", script, text, err)
	}
}

func eventually(t *testing.T, try func() error) {
	t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(2 * time.Second) {
		if err := try(); err == nil {
			return
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}

// startHosts starts three hosts with our image, etcd's and our tools. They have no Kubernetes yet.
func startHosts(t *testing.T) {
	archive, etcd := variable(t, "IMAGE_ARCHIVE"), variable(t, "REAL_ETCD_BIN")
	if _, err := os.Stat(shared("")); err == nil {
		t.Fatal("other hosts run: end them with tests/pods/hosts down")
	}
	t.Cleanup(func() { hosts(t, "down") })
	hosts(t, "up", "3")
	hosts(t, "load", image, archive)
	hosts(t, "image", "registry.k8s.io/etcd:3.6.5-0", etcd)
	install(t, "ETCDCTL_BIN", "bin/etcdctl")
	install(t, "ETCDUTL_BIN", "bin/etcdutl")
}

// install copies the program that a variable names to /srv.
func install(t *testing.T, name, path string) {
	must(t, exec.Command("install", "-D", variable(t, name), shared(path)).Run())
}

// block returns the only indented block of a guide that has this text. `changes` are pairs of old and new texts.
func block(t *testing.T, guide, text string, changes ...string) string {
	t.Helper()
	page, err := os.ReadFile("../../server/docs/" + guide)
	must(t, err)
	var found []string
	for paragraph := range strings.SplitSeq(string(page), "\n\n") {
		if strings.HasPrefix(paragraph, "    ") && strings.Contains(paragraph, text) {
			found = append(found, strings.ReplaceAll(paragraph[4:], "\n    ", "\n"))
		}
	}
	if len(found) != 1 {
		t.Fatalf("%s has %d blocks with %q", guide, len(found), text)
	}
	return strings.NewReplacer(changes...).Replace(found[0])
}
