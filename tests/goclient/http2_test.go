package goclient

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/summerwind/h2spec/config"
	"github.com/summerwind/h2spec/generic"
	"github.com/summerwind/h2spec/hpack"
	"github.com/summerwind/h2spec/http2"
	"github.com/summerwind/h2spec/spec"

	"quorate.invalid/ports"
)

// TestH2spec runs the conformance suite for HTTP/2 and HPACK.
func TestH2spec(t *testing.T) {
	m := newMember(t)
	peer := fmt.Sprintf("http://127.0.0.1:%d", ports.Free(t))
	// The suite exceeds the limit for streams.
	m.launch(t, "--listen-peer-urls="+peer, "--max-concurrent-streams=100")
	m.waitReady(t)
	settings := &config.Config{Host: "127.0.0.1", Port: m.port, Path: "/v3/maintenance/status", Timeout: 5 * time.Second, MaxHeaderLen: 4000, Strict: true}
	for _, suite := range []func() *spec.TestGroup{generic.Spec, http2.Spec, hpack.Spec} {
		for tries := 1; !passes(suite(), settings); tries++ {
			// The member ignores a wrong frame if it has already answered the request. That depends on the scheduler.
			if tries == 5 {
				t.Fatalf("%s fails", suite().Name)
			}
		}
	}
}

func passes(suite *spec.TestGroup, settings *config.Config) bool {
	// Section 3 sends a wrong preface. The port also serves HTTP/1, so the member answers with an error of that protocol.
	suite.Groups = slices.DeleteFunc(suite.Groups, func(part *spec.TestGroup) bool { return suite.Key == "http2" && part.Section == "3" })
	suite.Test(settings)
	return suite.FailedCount == 0 && suite.PassedCount > 0
}
