#!/bin/sh
# Runs before the package is removed. Does nothing in an upgrade ($1 is "upgrade" with dpkg, 1
# with rpm).
set -e
case "$1" in
remove | 0) [ ! -d /run/systemd/system ] || systemctl disable --now lsnproxy.service lsnproxy-agent.service ;;
esac
