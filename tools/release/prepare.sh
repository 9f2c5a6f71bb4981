#!/bin/sh
# Usage: prepare.sh GOOS GOARCH
#
# .goreleaser.yaml runs this in the repository's root before each build. It checks which library the
# build will use, and writes the compressed man page and the licence notices to dist/docs/GOOS_GOARCH.
set -eu

export GOOS="$1" GOARCH="$2"
library=github.com/consulexec/consulexec
out=dist/docs/${GOOS}_$GOARCH

# Without its replace directive, the program would get the library of the previous release.
check_library() {
	replacement=$(go -C cmd/consul-exec list -m -f '{{with .Replace}}{{.Path}}{{end}}' "$library")
	if [ "$replacement" != ../.. ]; then
		echo "cmd/consul-exec/go.mod has to replace $library with ../.." >&2
		exit 1
	fi
}

# print_notice NAME URL DIRECTORY fails if the directory has no licence. The MPL requires the URL:
# whoever gets a binary has to be told where its source is.
print_notice() {
	printf '\n======== %s\nSource: %s\n\n' "$1" "$2"
	cat "$3"/LICENSE*
	for file in "$3"/NOTICE* "$3"/PATENTS*; do
		if [ -f "$file" ]; then
			echo
			cat "$file"
		fi
	done
}

print_third_party_licenses() {
	echo 'consul-exec contains the following software, unmodified and under its own licences.'
	print_notice "$(go env GOVERSION)" https://go.dev/dl/ "$(go env GOROOT)"

	format='{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}} {{.Dir}}{{end}}{{end}}'
	modules=$(go -C cmd/consul-exec list -deps -f "$format" .)
	printf '%s\n' "$modules" | LC_ALL=C sort -u | while read -r module version dir; do
		if [ "$module" != "$library" ]; then
			print_notice "$module $version" "https://pkg.go.dev/$module@$version" "$dir"
		fi
	done
}

check_library

mkdir -p "$out"
gzip -9n <docs/consul-exec.1 >"$out/consul-exec.1.gz"
print_third_party_licenses >"$out/THIRD_PARTY_LICENSES"

# Debian has all licences of a package in one file.
{
	cat LICENSE
	echo
	cat "$out/THIRD_PARTY_LICENSES"
} >"$out/copyright"
