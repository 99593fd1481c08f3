package ports

import "testing"

// A server found its port taken: by an outgoing connection, or by another server that had got the same port.
func TestPortsAreDistinctAndBelowThoseOfConnections(t *testing.T) {
	seen := map[int]bool{}
	for range 700 {
		port := Free(t)
		if seen[port] || port >= 32_768 {
			t.Fatalf("port %d; given before: %v", port, seen[port])
		}
		seen[port] = true
	}
}
