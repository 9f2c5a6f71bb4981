package main

import (
	"runtime/debug"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestVersionNamesTheCommit(t *testing.T) {
	const (
		commit        = "0123456789abcdef0123456789abcdef01234567"
		pseudoVersion = "v0.0.0-20260101000000-0123456789ab+dirty"
	)
	tests := []struct {
		version string
		release string
		commit  string
		want    string
	}{
		{version: pseudoVersion, commit: commit, want: pseudoVersion},
		{version: pseudoVersion, release: "v1.2.3", commit: commit, want: "v1.2.3, commit 0123456789ab"},
		{version: "v1.0.0", commit: commit, want: "v1.0.0, commit 0123456789ab"},
		{version: "(devel)", commit: commit, want: "(devel), commit 0123456789ab"},
		{version: "v1.0.0", want: "v1.0.0"},
		{version: "(devel)", want: "(devel), commit unknown: …-buildvcs=true"},
	}
	for _, test := range tests {
		build := &debug.BuildInfo{Main: debug.Module{Version: test.version}}
		if test.commit != "" {
			build.Settings = []debug.BuildSetting{{Key: "vcs.revision", Value: test.commit}}
		}
		fixture.CheckMatches(t, "the version", describeVersion(build, test.release), test.want)
	}
}
