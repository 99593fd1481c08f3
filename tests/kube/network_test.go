package kube

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// network has a TCP proxy in front of each member's peer port, so that it can delay and isolate members without root.
// /proc shows which member opened a connection.
type network struct {
	mutex   sync.Mutex
	changed *sync.Cond
	alone   int // the isolated member, or -1
	members []*process
	delay   atomic.Int64 // of all bytes, in each direction; a time.Duration
}

func newNetwork() *network {
	n := &network{alone: -1}
	n.changed = sync.NewCond(&n.mutex)
	return n
}

// isolate holds all bytes between a member and the others, until isolate(-1).
func (n *network) isolate(member int) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.alone = member
	n.changed.Broadcast()
}

// moveApart gives all connections between members this round trip from now on.
func (n *network) moveApart(roundTrip time.Duration) { n.delay.Store(int64(roundTrip / 2)) }

// wait returns when bytes may pass between two members.
func (n *network) wait(from, to int) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for from != to && (n.alone == from || n.alone == to) {
		n.changed.Wait()
	}
}

// proxy listens for the peers of a member, and returns its port.
func (n *network) proxy(t *testing.T, to, port int) int {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			inbound, err := listener.Accept()
			if err != nil {
				return
			}
			go n.carry(inbound, to, port)
		}
	}()
	return listener.Addr().(*net.TCPAddr).Port
}

func (n *network) carry(inbound net.Conn, to, port int) {
	defer inbound.Close()
	from := n.dialler(inbound.RemoteAddr().(*net.TCPAddr).Port, to)
	n.wait(from, to)
	// TCP's handshake takes a round trip.
	time.Sleep(2 * time.Duration(n.delay.Load()))
	outbound, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return
	}
	defer outbound.Close()
	ended := make(chan struct{}, 2)
	for _, way := range [][2]net.Conn{{inbound, outbound}, {outbound, inbound}} {
		go func() {
			n.forward(way[0], way[1], from, to)
			ended <- struct{}{}
		}()
	}
	<-ended
}

// forward copies the bytes of one direction, each after the delay, until either end fails.
func (n *network) forward(source, target net.Conn, from, to int) {
	type chunk struct {
		bytes []byte // empty at the end of the source
		due   time.Time
	}
	// When this queue is full, the sender waits.
	transit, done := make(chan chunk, 256), make(chan struct{})
	defer close(done)
	go func() {
		buffer := make([]byte, 64<<10)
		for length := -1; length != 0; {
			// A TCP connection returns either bytes or an error.
			length, _ = source.Read(buffer)
			select {
			case transit <- chunk{bytes.Clone(buffer[:length]), time.Now().Add(time.Duration(n.delay.Load()))}:
			case <-done:
				return
			}
		}
	}()
	for next := range transit {
		time.Sleep(time.Until(next.due))
		n.wait(from, to)
		if _, err := target.Write(next.bytes); err != nil || len(next.bytes) == 0 {
			return
		}
	}
}

// dialler returns the index of the member whose process has the socket with this local port, or `to` if no member has
// it.
func (n *network) dialler(port, to int) int {
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		return to
	}
	local := fmt.Sprintf("0100007F:%04X", port)
	for _, line := range strings.Split(string(table), "\n") {
		fields := strings.Fields(line)
		if len(fields) < 10 || fields[1] != local {
			continue
		}
		socket := "socket:[" + fields[9] + "]"
		for at, member := range n.members {
			if member.holds(socket) {
				return at
			}
		}
	}
	return to
}
