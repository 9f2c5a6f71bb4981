#!/bin/sh
# dpkg runs this in the middle of an upgrade of the package consul.
set -eu

if [ "$1" = upgrade ]; then
	systemctl try-restart consul
fi
