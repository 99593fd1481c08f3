// Package ports gives the Go tests free ports for their servers.
package ports

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
)

// The Rust tests use lower ports. The kernel gives higher ones to outgoing connections, which could take a port before
// its server does.
const first, count = 20_000, 12_000

// Free returns a port on which nothing listens. No other test gets it until this test ends, even in another process.
func Free(t testing.TB) int {
	t.Helper()
	for range 100 {
		port := first + rand.IntN(count)
		reservation, err := net.Listen("unix", fmt.Sprintf("@quorate-test-port-%d", port))
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })
		if listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port)); err == nil {
			listener.Close()
			return port
		}
	}
	t.Fatal("there is no free port")
	return 0
}
