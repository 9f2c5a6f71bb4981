package docs

import (
	"path"
	"regexp"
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

// Clients try ::1 first for localhost, and any user can listen there if the server has only 127.0.0.1.
func TestNoGuideOrExampleConnectsToLocalhost(t *testing.T) {
	// A client from api.NewClient has that name as its default.
	mistake := regexp.MustCompile(`//localhost|localhost:\d|\slocalhost/|\bapi\.NewClient\(`)

	files := repositoryFiles(t, ".md")
	for _, file := range repositoryFiles(t, ".go") {
		isExample := strings.HasPrefix(file, "examples/") && !strings.HasSuffix(file, "_test.go")
		if isExample || path.Base(file) == "example_test.go" || path.Base(file) == "doc.go" {
			files = append(files, file)
		}
	}

	for _, file := range files {
		if found := mistake.FindString(testutil.ReadDoc(t, file)); found != "" {
			t.Errorf("%s has %q, want 127.0.0.1 and consulexec.NewClient", file, found)
		}
	}
}

// Unless sudoers has secure_path, the agent's user chooses the PATH with which root starts the script.
func TestUpgradeScriptSetsItsOwnPath(t *testing.T) {
	script := testutil.DocBlock(t, rollingDeploysPage, "apt-get install")
	start, _, _ := strings.Cut(script, "apt-get")
	fixedPath := regexp.MustCompile(`(?m)^export PATH=(/\w+)+(:(/\w+)+)*\s`)

	if !fixedPath.MatchString(start) {
		t.Errorf("the script starts a program before it sets PATH to fixed directories:\n%s", script)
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
