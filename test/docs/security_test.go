package docs

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestEveryPolicyInTheDocsNamesItsDatacenters(t *testing.T) {
	for _, file := range repositoryFiles(t, ".md") {
		for _, block := range testutil.CodeBlocks(testutil.ReadDoc(t, file)) {
			for command := range strings.SplitSeq(block.Text, "consul acl ") {
				createsPolicy := strings.HasPrefix(command, "policy create")
				if createsPolicy && !strings.Contains(command, "-valid-datacenter=") {
					t.Errorf("%s has a policy that is valid in every datacenter:\n%s", file, command)
				}
			}
		}
	}
}

func TestSecurityTeamRunStaysWithinItsPrefixAndNodes(t *testing.T) {
	answer := exectest.Answer("up 3 days\n", 0)
	srv := exectest.NewServer(testutil.Node("team-a-1", answer), testutil.Node("team-b-1", answer))
	defer srv.Close()
	t.Setenv("CONSUL_HTTP_ADDR", srv.URL)
	ctx := t.Context()

	// The team's token has no permission on the default prefix.
	srv.Fault(exectest.Fault{Match: exectest.Path("", "/v1/kv/_rexec/"), Do: exectest.Deny})

	result, err := consulexec.Run(ctx, "uptime",
		consulexec.WithPrefix("_rexec-team-a"),
		consulexec.WithNodeRegexp("^team-a-"),
	)
	if err != nil {
		t.Fatalf("the run failed: %v", err)
	}

	if len(result.Nodes) != 1 || result.Nodes[0].Node != "team-a-1" {
		t.Errorf("got the nodes %s, want only team-a-1", testutil.States(result))
	}
	if n := srv.Executions("team-b-1"); n != 0 {
		t.Errorf("the other team's node ran the command %d times, want never", n)
	}
}
