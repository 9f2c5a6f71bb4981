package devcluster

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

// loopback is the address that all agents share; they differ only in their ports. Giving each agent
// its own address in 127.0.0.0/8 would work on Linux and Windows, but not on macOS.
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
	// firstPort and lastPort delimit the range from which blocks are taken. The range avoids the
	// ports of well-known servers, and the ephemeral ports that outgoing connections use (from
	// 32768 on Linux, and from 49152 elsewhere).
	firstPort = 20000
	lastPort  = 31999

	portBlocks = (lastPort - firstPort + 1) / portsPerAgent
)

// A portBlock is the port range of one agent. A listener on the first port reserves the block, even
// against other processes, because reservePorts skips a block in which it cannot listen. If an
// unrelated program is using one of the other ports, the agent exits, and New starts the cluster
// again on different ports.
type portBlock struct {
	base        int
	reservation net.Listener
}

// reservePorts reserves a free block.
func reservePorts() (portBlock, error) {
	// Start at a random block, so that processes rarely compete for the same one.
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

// ReservePort returns a port on 127.0.0.1 for a server that a test runs alongside its
// cluster. Until the test ends, no agent, other test or outgoing connection uses the port,
// even while that server is down.
func ReservePort(tb testing.TB) int {
	tb.Helper()

	block, err := reservePorts()
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(block.release)
	return block.port(portHTTP)
}
