package main

import (
	"cmp"
	"runtime/debug"
	"strings"
)

// shortCommitLength is how much of a commit's hash Go puts into a pseudo-version.
const shortCommitLength = 12

// releaseVersion is set by the linker in released binaries. They are built at the library's tag,
// which Go does not take for a version of this module.
var releaseVersion string

// describeVersion returns the version of a build, which names the commit if Go has recorded it.
// Unless release is empty, it replaces the version that Go has recorded.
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
