package devcluster

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

// loopback is the address of all agents, which differ by port. Other addresses
// of 127.0.0.0/8 would do on Linux and Windows, but not on macOS.
const loopback = "127.0.0.1"

// Offsets of an agent's ports in its block.
const (
	portReserved = iota // the cluster listens here to reserve the block
	portHTTP
	portServer
	portSerfLAN
	portSerfWAN
	portsPerAgent
)

const (
	// firstPort and lastPort bound the blocks. They avoid the ports of
	// well-known servers and those for outgoing connections (from 32768 on
	// Linux, from 49152 elsewhere).
	firstPort = 20000
	lastPort  = 31999

	portBlocks = (lastPort - firstPort + 1) / portsPerAgent
)

// A portBlock is the port range of one agent. A listener on its first port reserves it
// across processes: a process that cannot listen there tries another block. If an
// unrelated program has one of the other ports, the agent exits, and New starts the
// cluster again on other ports.
type portBlock struct {
	base        int
	reservation net.Listener
}

// reservePorts reserves a free block.
func reservePorts() (portBlock, error) {
	// A random start makes processes compete for the same block only rarely.
	start := rand.IntN(portBlocks)
	for i := range portBlocks {
		block := (start + i) % portBlocks
		base := firstPort + block*portsPerAgent

		addr := net.JoinHostPort(loopback, strconv.Itoa(base+portReserved))
		listener, err := net.Listen("tcp", addr)
		if err == nil {
			return portBlock{base: base, reservation: listener}, nil
		}
	}
	return portBlock{}, fmt.Errorf("no free ports from %d to %d", firstPort, lastPort)
}

func (b portBlock) port(offset int) int {
	return b.base + offset
}

func (b portBlock) release() {
	b.reservation.Close()
}

// ReservePort returns a port of 127.0.0.1 for a server that a test runs beside its cluster. Until the test
// ends, no agent, other test or outgoing connection takes the port, even while that server is down.
func ReservePort(tb testing.TB) int {
	tb.Helper()

	block, err := reservePorts()
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(block.release)
	return block.port(portHTTP)
}
