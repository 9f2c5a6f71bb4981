#!/bin/sh
# Runs in the root of the guests' disk, where this directory is /lab. It makes a machine with Consul and the
# service web, to which the guides have not been applied yet.
set -eu
cd /lab

# build_package builds this version of a stand-in for Consul's package. It has no files. Like HashiCorp's,
# it restarts the agent in the middle of an upgrade.
build_package() {
	install -D postrm.sh package/DEBIAN/postrm
	cat >package/DEBIAN/control <<-END
		Package: consul
		Version: $1
		Architecture: all
		Maintainer: nobody
		Description: stand-in
	END
	dpkg-deb --build package consul.deb
}

# offer_package makes the package that was built last the only one that apt can get.
offer_package() {
	cat package/DEBIAN/control - >Packages <<-END
		Filename: ./consul.deb
		Size: $(wc -c <consul.deb)
		SHA256: $(sha256sum consul.deb | cut -d ' ' -f 1)
	END
	echo 'deb [trusted=yes] file:/lab ./' >/etc/apt/sources.list
}

# The name comes from the kernel's command line.
rm -f /etc/hostname /etc/resolv.conf
echo '127.0.0.1 localhost web-01 web-02' >/etc/hosts

useradd --system --user-group --shell /bin/false consul
install -d -o consul -g consul /etc/consul.d /opt/consul /opt/web
echo ok >/opt/web/health
for release in v1 v2 bad crashes; do
	mkdir -p "/opt/web/releases/$release"
	echo "$release" >"/opt/web/releases/$release/name"
done
ln -s releases/v1 /opt/web/current

install ledger.sh /usr/local/bin/ledger
install -m 644 ./*.service /usr/lib/systemd/system
systemctl --quiet enable lab-network lab-shell web consul

# These would only keep the emulator busy.
systemctl --quiet mask timers.target getty.target serial-getty@.service e2scrub_reap.service

build_package 1
dpkg --install consul.deb
build_package 2
offer_package
