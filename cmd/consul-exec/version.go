package main

import (
	"runtime/debug"
	"strings"
)

// shortCommitLength is how much of a commit's hash Go puts into a pseudo-version.
const shortCommitLength = 12

// describeVersion returns the version of a build, which names the commit if Go has recorded it.
func describeVersion(build *debug.BuildInfo) string {
	version := build.Main.Version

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
