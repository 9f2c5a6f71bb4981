#!/usr/bin/env bash
# Builds the programs and the guests' disk, and runs the test. Only "run" may call it, which gives it
# namespaces of its own for processes and mounts.
#
# Usage: inside.sh CACHE LOGS [CASE...]
set -euo pipefail
umask 022

if [ $$ != 1 ]; then
	echo 'Use test/machines/run.' >&2
	exit 1
fi

cache=$1
logs=$2
shift 2
scratch=$logs/scratch
consul_version=1.14.11

# The base image is plain Debian, and is named after all that goes into it. The rest of a guest is set up
# anew each time, so it cannot be stale.
base_options=(
	--variant=apt
	'--dpkgopt=path-exclude=/usr/share/doc/*'
	'--dpkgopt=path-exclude=/usr/share/locale/*'
	'--include=busybox,curl,dbus,kmod,passwd,procps,socat,sudo,systemd-sysv'
	'--include=tiny-initramfs,linux-image-cloud-amd64'
	bookworm
)
base=$cache/machines-$(sha256sum <<<"${base_options[*]}" | cut -c 1-16).tar

# build_programs puts Consul, consul-exec and the test into the directory bin.
build_programs() {
	local consul=$cache/consul-$consul_version
	if [ ! -e "$consul" ]; then
		CONSUL_BINARY='' CONSUL_VERSION=$consul_version \
			go test -count 1 -timeout 30m -run TestBinary ../../internal/testsupport/devcluster
	fi

	install -D "$consul" "$scratch/bin/consul"
	go -C ../../cmd/consul-exec build -trimpath -o "$scratch/bin/consul-exec"
	go test -c -trimpath -tags machines -o "$scratch/bin/machines.test"
}

# build_base downloads Debian, and caches it as the base image.
build_base() {
	# Build under another name, so that no run finds a partial image.
	mmdebstrap --format=tar "${base_options[@]}" >"$logs/base.partial"
	mv "$logs/base.partial" "$base"
}

# build_disk makes the files kernel and disk from the base image and the directory guest.
build_disk() {
	local root=$scratch/root
	mkdir "$root"
	tar -xf "$base" --numeric-owner -C "$root"

	install "$scratch/bin/consul" "$root/usr/bin"
	install -D -t "$root/lab" guest/*
	unshare --net env -i PATH=/usr/sbin:/usr/bin chroot "$root" /lab/install.sh

	cp "$root"/boot/vmlinuz-* "$scratch/kernel"
	mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$root" "$scratch/disk" 1G
	rm -r "$root"
}

# All but the logs and the cache is in memory, and disappears with the mount namespace.
mount -t tmpfs -o size=4g,mode=755 scratch "$scratch"
export TMPDIR=$scratch

echo 'Building the programs'
build_programs
if [ ! -e "$base" ]; then
	echo "Building $base"
	build_base
fi
echo 'Building the disk'
build_disk

# The empty environment hides the variables of a proxy, and those of your own cluster.
unshare --net env -i PATH="$scratch/bin:$PATH" TMPDIR="$scratch" \
	machines.test -test.v -test.timeout 2h -image "$scratch" -logs "$logs" "$@" 2>&1 |
	tee "$logs/test.log"
