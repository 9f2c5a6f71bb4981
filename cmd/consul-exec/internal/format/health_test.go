package format

import (
	"fmt"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

func TestManyUnhealthyNodesTakeFewLines(t *testing.T) {
	errs := []consulexec.UnhealthyError{
		{Node: "a1", CheckID: "http", Status: "critical", Output: "10.0.0.1 refuses"},
		{Node: "a2", CheckID: "http", Status: "critical", Output: "10.0.0.2 refuses"},
		{Node: "b1", CheckID: "http", Status: "warning", Output: "slow\n\x1b[2J"},
		{Node: "b2", CheckID: "http", Status: "warning", Output: "slow\n\x1b[2J"},
		{Node: "c"},
	}
	for i := range 100 {
		name := fmt.Sprint("d", i)
		errs = append(errs, consulexec.UnhealthyError{Node: name, CheckID: name, Status: "critical"})
	}

	got := strings.Join(UnhealthyAlready(errs, nodeset.Fold), "\n")

	fixture.CheckOmits(t, "the lines", got, "\x1b")
	fixture.CheckMatches(t, "the lines", got, `unhealthy already: a[1-2]: check http is critical
unhealthy already: b[1-2]: check http is warning: slow…
unhealthy already: c: the node or its service is not in the catalog
unhealthy already: d0: check d0 is critical
unhealthy already: d1: check d1 is critical
unhealthy already: d[2-99]: for other reasons`)
}
