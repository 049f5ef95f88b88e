#!/bin/sh
# Runs after a package is installed or upgraded, and at the end of make install.
set -e

main_pid() { systemctl show --property=MainPID --value lsnproxy.service; }

# take_over makes the running proxy hand its ports and clients to the new binary. If that fails, the
# old process keeps serving. A restart would be worse: it disconnects every client, and fails too if
# the new version rejects the configuration.
take_over() {
	old=$(main_pid)
	[ "${old:-0}" != 0 ] || return 0 # the service is not running
	# Unlike --kill-whom, this spelling also works before systemd 252.
	if systemctl kill --kill-who=main --signal=USR2 lsnproxy.service; then
		# The new process has 30 seconds to find the leader.
		for _ in $(seq 40); do
			sleep 1
			case $(main_pid) in
			"$old") ;;
			0 | "") break ;;
			*) return 0 ;;
			esac
		done
	fi
	echo "lsnproxy: the new version has not taken over; see journalctl -u lsnproxy for the reason." >&2
	echo "lsnproxy: to start the new version anyway, run systemctl restart lsnproxy, which disconnects all clients." >&2
}

if command -v systemd-sysusers >/dev/null; then
	systemd-sysusers lsnproxy.conf
elif ! getent passwd lsnproxy >/dev/null; then
	useradd --system --user-group --home-dir /var/lib/lsnproxy --shell /usr/sbin/nologin lsnproxy
fi
# The configuration may contain passwords, so only root and the service's group can read it.
chgrp lsnproxy /etc/lsnproxy /etc/lsnproxy/lsnproxy.yaml
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	take_over
	# A restart could interrupt a rewind, after which the server needs a base backup.
	if systemctl is-active --quiet lsnproxy-agent.service; then
		echo "lsnproxy: the agent still runs the old version; run systemctl restart lsnproxy-agent when the cluster is healthy." >&2
	fi
fi
