package main

import (
	"cmp"
	"runtime/debug"
	"strings"
)

// shortCommitLength is the number of characters of a commit hash that Go puts into a
// pseudo-version.
const shortCommitLength = 12

// releaseVersion is set by the linker in released binaries. Those are built at the library's tag.
// The program is a separate module, so Go does not record that tag as the program's version.
var releaseVersion string

// describeVersion returns the version of a build, including the commit if Go recorded one. If
// release is not empty, it replaces the version that Go recorded.
func describeVersion(build *debug.BuildInfo, release string) string {
	version := cmp.Or(release, build.Main.Version)

	var commit string
	for _, setting := range build.Settings {
		if setting.Key == "vcs.revision" {
			commit = setting.Value[:min(len(setting.Value), shortCommitLength)]
		}
	}

	switch {
	case commit == "" && version == "(devel)":
		return "(devel), commit unknown: build it in a git clone with -buildvcs=true"
	case strings.Contains(version, commit):
		return version
	default:
		return version + ", commit " + commit
	}
}
