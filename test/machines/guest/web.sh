#!/bin/sh
# The service web. The release "bad" starts well, and crashes after five seconds. The release "crashes"
# does so at once.
set -eu

release=$(cat /opt/web/current/name)
ledger "start-$release"

if [ "$release" = crashes ]; then
	exit 1
fi
if [ "$release" = bad ]; then
	exec timeout 5 busybox httpd -f -p 8080 -h /opt/web
fi
exec busybox httpd -f -p 8080 -h /opt/web
