#!/bin/sh
# The service web. The release "bad" starts well, and crashes after five seconds.
set -eu

if [ "$(cat /opt/web/release)" = bad ]; then
	exec timeout 5 busybox httpd -f -p 8080 -h /opt/web
fi
exec busybox httpd -f -p 8080 -h /opt/web
