package main

// This file defines what the nodes print for the subcommand output.

import (
	"fmt"
	"math/rand/v2"
	"strconv"
)

const megabyte = 1_000_000

// An outputWorkload says what the nodes print, and which interfaces receive it.
type outputWorkload struct {
	name       string
	nodes      int
	size       int // of each node's output, in bytes
	shape      shape
	interfaces []outputInterface

	// realCommand is empty for a fake cluster. Otherwise real agents run this command, which
	// must print what size and shape say.
	realCommand string
}

// A shape is a kind of output.
type shape struct {
	name string

	// appendPiece appends piece n, such as a line, of a node's output. Different nodes have no
	// piece in common. A piece contains no spaces, because `consul exec` drops those at the end of
	// a chunk.
	appendPiece func(output []byte, node, n int) []byte
}

var (
	shortLines = shape{
		name: "short lines",
		appendPiece: func(output []byte, node, n int) []byte {
			return fmt.Appendf(output, "node=%04d,line=%08d,%015x\n", node, n, rand.Uint64()>>4)
		},
	}

	oneLine = shape{
		name: "one line",
		appendPiece: func(output []byte, node, n int) []byte {
			return fmt.Appendf(output, `{"node":%d,"item":%d,"hash":"%x"},`, node, n, rand.Uint64())
		},
	}

	// seqLines is what seq prints. Each node has a range of its own.
	seqLines = shape{
		name: "`seq`",
		appendPiece: func(output []byte, node, n int) []byte {
			const rangeSize = 20_000_000 // more numbers than fit into 100 MB
			output = strconv.AppendInt(output, int64(node*rangeSize+n), 10)
			return append(output, '\n')
		},
	}
)

// outputWorkloads returns the workloads in the order of the table.
func outputWorkloads() []outputWorkload {
	var workloads []outputWorkload
	for _, size := range []int{1, 10, 100} {
		for _, s := range []shape{shortLines, oneLine} {
			workloads = append(workloads, outputWorkload{
				name:       fmt.Sprintf("%d MB, %s", size, s.name),
				nodes:      1,
				size:       size * megabyte,
				shape:      s,
				interfaces: oneNodeInterfaces,
			})
		}
	}

	workloads = append(workloads, outputWorkload{
		name:       "2,000 nodes × 50 KB, short lines",
		nodes:      2000,
		size:       50_000,
		shape:      shortLines,
		interfaces: manyNodesInterfaces,
	})

	for _, size := range []int{50, 100} {
		for _, s := range []shape{shortLines, seqLines, oneLine} {
			workloads = append(workloads, outputWorkload{
				name:       fmt.Sprintf("2 unrelated × %d MB, %s", size, s.name),
				nodes:      2,
				size:       size * megabyte,
				shape:      s,
				interfaces: []outputInterface{groupFormat, diffFormat},
			})
		}
	}

	return append(workloads,
		realAgentWorkload(5, 40),
		realAgentWorkload(5, 100_000),
		realAgentWorkload(1, 10*megabyte),
	)
}

// realAgentWorkload returns a workload in which a real command prints size bytes on each node.
func realAgentWorkload(nodes, size int) outputWorkload {
	const digits = 39 // makes the lines as long as shortLines

	paddedNumbers := func(output []byte, _, n int) []byte {
		return fmt.Appendf(output, "%0*d\n", digits, n)
	}
	interfaces := []outputInterface{textFormat, consulExecText}
	if *compareSSH {
		interfaces = append(interfaces, parallelSSH)
	}
	return outputWorkload{
		name:        fmt.Sprintf("real agents, %d × %d B", nodes, size),
		nodes:       nodes,
		size:        size,
		shape:       shape{appendPiece: paddedNumbers},
		interfaces:  interfaces,
		realCommand: fmt.Sprintf("seq -f %%0%d.0f %d", digits, size/(digits+1)),
	}
}

// outputs generates the output of each node, by the node's name.
func (w outputWorkload) outputs() map[string][]byte {
	outputs := make(map[string][]byte)
	for node := range w.nodes {
		output := make([]byte, 0, w.size)
		for n := 1; len(output) < w.size; n++ {
			output = w.shape.appendPiece(output, node, n)
		}
		outputs[outputNodeName(node)] = output[:w.size]
	}
	return outputs
}

func outputNodeName(node int) string {
	return fmt.Sprintf("%s%04d", outputNodePrefix, node)
}
