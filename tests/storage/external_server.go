// The stages `storage` and `kube-next` copy this file into Kubernetes' package of this name. Each test then starts ETCD_BIN
// instead of an embedded etcd.

package testserver

import (
	"bytes"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
)

const patience = time.Minute

func urlStrings(urls []url.URL) (texts []string) {
	for _, one := range urls {
		texts = append(texts, one.String())
	}
	return texts
}

func flagsOf(config *embed.Config) []string {
	list := func(urls []url.URL) string { return strings.Join(urlStrings(urls), ",") }
	flags := []string{
		"--name=" + config.Name, "--data-dir=" + config.Dir, "--initial-cluster=" + config.InitialCluster,
		"--listen-client-urls=" + list(config.ListenClientUrls), "--advertise-client-urls=" + list(config.AdvertiseClientUrls),
		"--listen-peer-urls=" + list(config.ListenPeerUrls), "--initial-advertise-peer-urls=" + list(config.AdvertisePeerUrls),
		"--unsafe-no-fsync",
	}
	if interval := config.WatchProgressNotifyInterval; interval != embed.NewConfig().WatchProgressNotifyInterval {
		flags = append(flags, "--watch-progress-notify-interval="+interval.String())
	}
	if tls := config.ClientTLSInfo; tls.CertFile != "" {
		flags = append(flags, "--cert-file="+tls.CertFile, "--key-file="+tls.KeyFile, "--trusted-ca-file="+tls.TrustedCAFile)
	}
	return flags
}

// tester is the part of testing.TB that each release of Kubernetes passes on.
type tester interface {
	Cleanup(func())
	Errorf(format string, args ...any)
	TempDir() string
}

// startExternal returns when the server is ready. The test fails if the server ends before it.
func startExternal(t tester, config *embed.Config) error {
	log, err := os.Create(filepath.Join(t.TempDir(), "server.log"))
	if err != nil {
		return err
	}
	defer log.Close()
	logged := func() []byte {
		text, _ := os.ReadFile(log.Name())
		return text
	}
	server := exec.Command(os.Getenv("ETCD_BIN"), flagsOf(config)...)
	// The server would take variables that begin with ETCD_ for flags.
	server.Env, server.Stdout, server.Stderr = []string{}, log, log
	if err := server.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- server.Wait() }()
	t.Cleanup(func() {
		if len(ended) > 0 {
			t.Errorf("the server has ended: %v\n%s", <-ended, logged())
			return
		}
		server.Process.Signal(syscall.SIGTERM)
		select {
		case <-ended:
		case <-time.After(patience):
			server.Process.Kill()
			t.Errorf("the server does not stop:\n%s", logged())
		}
	})
	for began := time.Now(); !bytes.Contains(logged(), []byte("ready to serve client requests")); {
		if len(ended) > 0 || time.Since(began) > patience {
			return fmt.Errorf("the server is not ready:\n%s", logged())
		}
		time.Sleep(10 * time.Millisecond)
	}
	return nil
}
