package repository

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// An agent that a test starts by itself would lack the settings that keep other users of the machine out.
func TestOnlyLongTestsStartAgentsWithoutDevcluster(t *testing.T) {
	startsAgent := regexp.MustCompile(`exec\.Command.*"agent"|"(exec )?consul +agent\b`)
	needsTag := regexp.MustCompile(`(?m)^//go:build .*\b(long|machines)\b`)

	check := func(name string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(name) != ".go" {
			return err
		}

		source := testutil.ReadDoc(t, name)
		if match := startsAgent.FindString(source); match != "" && !needsTag.MatchString(source) {
			t.Errorf("%s has %#q, want it to use package devcluster or the build tag long", name, match)
		}
		return nil
	}
	if err := fs.WalkDir(os.DirFS(testutil.RepositoryRoot), ".", check); err != nil {
		t.Fatal(err)
	}
}
