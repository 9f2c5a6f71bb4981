package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// smallSize makes several chunks, and ends in the middle of a line.
const smallSize = 10_010

func TestLibraryInterfacesDeliverAllOutput(t *testing.T) {
	t.Parallel()

	w := outputWorkload{nodes: 2, size: smallSize, shape: shortLines, interfaces: libraryInterfaces}
	checkInterfaces(t, w, "")
}

func TestProgramInterfacesDeliverAllOutput(t *testing.T) {
	testenv.RequireLong(t)
	t.Parallel()

	program := mustBuildProgram(t)
	for _, s := range []shape{shortLines, seqLines, oneLine} {
		t.Run(s.name, func(t *testing.T) {
			one := outputWorkload{nodes: 1, size: smallSize, shape: s, interfaces: oneNodeInterfaces}
			checkInterfaces(t, one, program)

			many := outputWorkload{nodes: 3, size: smallSize, shape: s, interfaces: manyNodesInterfaces}
			checkInterfaces(t, many, program)
		})
	}
}

func TestRealCommandPrintsExpectedOutput(t *testing.T) {
	needsConsul(t)

	checkInterfaces(t, realAgentWorkload(2, 10_000), mustBuildProgram(t))
}

func TestIncompleteOutputIsAnError(t *testing.T) {
	bench := newOutputBench(outputWorkload{nodes: 1, size: smallSize, shape: shortLines}, "", "")
	node := outputNodeName(0)
	output := bench.outputs[node]

	for name, wrong := range map[string][]byte{
		"missing":   nil,
		"cut":       output[:smallSize-1],
		"reordered": slices.Concat(output[100:], output[:100]),
	} {
		received := make(digests)
		received.add(node, wrong)

		err := bench.checkComplete(rawFormat, received)
		if err == nil || !strings.Contains(err.Error(), node) {
			t.Errorf("the error for %s output is %v, want one that names %s", name, err, node)
		}
	}
}

// checkInterfaces measures each interface of a workload once.
func checkInterfaces(t *testing.T, w outputWorkload, program string) {
	t.Helper()

	bench := newOutputBench(w, program, t.TempDir())
	for _, row := range measureOutputRows(t.Context(), bench, w.interfaces, 1) {
		if row.err != nil {
			t.Errorf("%s with %d nodes: %v", row.name, w.nodes, row.err)
		}
	}
}

func mustBuildProgram(t *testing.T) string {
	t.Helper()

	program, err := buildProgram(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return program
}
