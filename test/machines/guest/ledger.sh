#!/bin/sh
# Adds a word to the test's ledger, and returns once it is there.
exec busybox wget -q -O /dev/null "http://10.15.0.1:9000/$(uname -n)/$1"
