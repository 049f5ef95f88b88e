#!/bin/sh
# Runs after a package is installed or upgraded, and at the end of make install.
set -e
if command -v systemd-sysusers >/dev/null; then
	systemd-sysusers lsnproxy.conf
elif ! getent passwd lsnproxy >/dev/null; then
	useradd --system --user-group --home-dir /var/lib/lsnproxy --shell /usr/sbin/nologin lsnproxy
fi
# The configuration may contain passwords, so only root and the service's group can read it.
chgrp lsnproxy /etc/lsnproxy /etc/lsnproxy/lsnproxy.yaml
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	systemctl try-restart lsnproxy.service
fi
