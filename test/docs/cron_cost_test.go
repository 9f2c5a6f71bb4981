package docs

import (
	"fmt"
	"math"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// TestCronJobCostsWhatThePageSays follows the keys of one run through the rows of the page's table.
func TestCronJobCostsWhatThePageSays(t *testing.T) {
	stages := []struct {
		name  string
		keys  int
		bytes int
		days  int
	}{
		{name: "record", keys: 8, bytes: 1200, days: 2},
		{name: "tombstone", keys: 5, bytes: 700, days: 32},
	}
	page := testutil.ReadDoc(t, "docs/internals/measurements.md")
	nodes := []exectest.Option{
		testutil.Node("db-01", exectest.Answer("done\n", 0), exectest.WithService("db")),
		testutil.Node("db-02", exectest.Answer("done\n", 0), exectest.WithService("db")),
		testutil.Node("db-03", exectest.Answer("done\n", 0), exectest.WithService("db")),
	}

	testutil.Bubble(t, nodes, func(t *testing.T, srv *exectest.Server) {
		// Each call has a new ID, and sweeps the older ones.
		call := func() {
			_, err := consulexec.Run(t.Context(), "/opt/db/report",
				consulexec.WithClient(srv.Client()),
				consulexec.WithID("report-"+time.Now().Format("2006-01-02T15:04"), 24*time.Hour),
				consulexec.WithService("db"),
				consulexec.WithMaxNodes(1))
			if err != nil {
				t.Fatal(err)
			}
		}
		call()
		record := path.Base(srv.Keys("_rexec/ids/expires/")[0])

		for _, stage := range stages {
			row := fmt.Sprintf("| %s | %d keys, %.1f KB | %d days |",
				stage.name, stage.keys, float64(stage.bytes)/1000, stage.days)
			if !strings.Contains(page, row) {
				t.Errorf("the page has no row that begins with %q", row)
			}

			time.Sleep(time.Duration(stage.days) * 24 * time.Hour)
			call()

			// The size depends on the names of this user and this host.
			keys, bytes := measureRecord(t, srv, record)
			if keys != stage.keys || math.Abs(float64(bytes-stage.bytes)) > 150 {
				t.Errorf("the %s has %d keys and %d bytes, want %d and about %d",
					stage.name, keys, bytes, stage.keys, stage.bytes)
			}

			time.Sleep(time.Hour) // records expire by the hour
			call()
		}

		if keys, _ := measureRecord(t, srv, record); keys != 0 {
			t.Errorf("the run has left %d keys in the end, want none", keys)
		}
	})
}

// measureRecord returns the number of keys that contain a record's name, which includes those in the
// indexes, and their size with their values.
func measureRecord(t *testing.T, srv *exectest.Server, name string) (keys, bytes int) {
	t.Helper()

	pairs, _, err := srv.Client().KV().List("_rexec/", nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, pair := range pairs {
		if strings.Contains(pair.Key, name) {
			keys++
			bytes += len(pair.Key) + len(pair.Value)
		}
	}
	return keys, bytes
}
