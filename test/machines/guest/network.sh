#!/bin/sh
# Gives web-01 the address 10.15.0.101, and so on.
set -eu

name=$(uname -n)
modprobe -a virtio_pci virtio_net
busybox ip address add "10.15.0.1${name#web-}/24" dev eth0
busybox ip link set eth0 up
