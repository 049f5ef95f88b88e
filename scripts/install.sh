#!/usr/bin/env bash
# Installs the dependencies of the tests, the demo and the benchmarks with apt-get or dnf. Only
# missing packages are installed, so a second run does nothing. Needs root or sudo.
#
#   scripts/install.sh --upgrade
#     upgrades the PostgreSQL that tests use to the newest packaged minor release,
#     unless that would restart a running server
#   scripts/install.sh WHAT...
#     gcc         with the C library's headers, which the race detector needs
#     postgres    servers, clients and pgbench
#     pgbouncer   PgBouncer, for comparisons
#     sources     tools to unpack source packages
#     python      psycopg2, psycopg, asyncpg and SQLAlchemy for the system's own Python
#     venv        Python's virtual environments, with pip
#     maven       Maven and a JDK
#     jdbc        PostgreSQL's JDBC driver and a JDK
#     node        Node.js and npm
#     php         with its extension for PostgreSQL
#     ruby        with pg
#     perl        DBD::Pg
#     patroni     Patroni, and etcd for it
#     haproxy     HAProxy, for comparisons
#     nftables    nft and ip, to drop packets between network namespaces
#     chromium    a browser for the tests of the web UI
#     promtool    Prometheus's rule checker, without starting a Prometheus server
set -euo pipefail

programs="initdb postgres pg_basebackup pg_rewind psql pgbench"
oldest=14
wanted="PostgreSQL must be version $oldest or newer and include $programs"

say() { echo "install: $*" >&2; }
die() { say "$*"; exit 1; }

as_root() { # runs a command as root
	if [ "$(id -u)" -eq 0 ]; then
		"$@"
	elif command -v sudo >/dev/null; then
		sudo "$@"
	else
		die "sudo is not available; run this as root: $*"
	fi
}

has_gcc() { echo '#include <pthread.h>' | gcc -E - >/dev/null 2>&1; }

# find_postgres_dirs prints each directory that has all the required programs in a supported
# version: first those on PATH, then the others, newest first. Debian installs each version in its
# own directory, outside PATH.
find_postgres_dirs() {
	local dir p version
	{
		tr : '\n' <<<"$PATH"
		printf '%s\n' /usr/lib/postgresql/*/bin /usr/pgsql-*/bin | sort -rV
	} | while read -r dir; do
		for p in $programs; do
			[ -x "$dir/$p" ] || continue 2
		done
		version=$(postgres_version "$dir")
		[ "${version%%[!0-9]*}" -lt "$oldest" ] || echo "$dir"
	done
}

postgres_version() { # extracts 15.18 from "postgres (PostgreSQL) 15.18 ..."
	"$1/postgres" --version | sed 's/^[^)]*) \([^ ]*\).*/\1/'
}

has_postgres() { [ -n "$(find_postgres_dirs)" ]; }
has_sources() { command -v dpkg-source >/dev/null; }
has_python() { /usr/bin/python3 -c 'import psycopg2, psycopg, asyncpg, sqlalchemy' 2>/dev/null; }
has_venv() { python3 -c 'import ensurepip, venv' 2>/dev/null; }
has_maven() { command -v mvn >/dev/null && command -v javac >/dev/null; }
has_jdbc() { command -v javac >/dev/null && [ -e /usr/share/java/postgresql.jar ]; }
has_node() { command -v node >/dev/null && command -v npm >/dev/null; }
has_php() { command -v php >/dev/null && php -r 'exit(extension_loaded("pgsql") ? 0 : 1);'; }
has_ruby() { command -v ruby >/dev/null && ruby -e 'require "pg"' 2>/dev/null; }
has_perl() { perl -MDBD::Pg -e 1 2>/dev/null; }
has_patroni() { command -v patroni >/dev/null && command -v etcd >/dev/null; }
has_haproxy() { PATH=$PATH:/usr/sbin command -v haproxy >/dev/null; }
has_nftables() { PATH=$PATH:/usr/sbin command -v nft >/dev/null && PATH=$PATH:/usr/sbin command -v ip >/dev/null; }
has_chromium() { command -v chromium >/dev/null; }
has_promtool() { command -v promtool >/dev/null; }
has_pgbouncer() { PATH=$PATH:/usr/sbin command -v pgbouncer >/dev/null; }

apt_install() {
	say "apt-get install $*"
	as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >&2
}

apt_sources() { apt_install dpkg-dev xz-utils; }
apt_gcc() { apt_install gcc libc6-dev; }

# Debian's postgresql package creates a cluster called main and starts it, now and at every boot.
# The tests create their own clusters, so disable that during the installation and then restore
# the administrator's configuration file.
apt_postgres() {
	local conf=/etc/postgresql-common/createcluster.conf
	apt_install postgresql-common
	as_root cp -p $conf $conf.before
	# shellcheck disable=SC2064 # conf is local: expand now
	trap "as_root mv $conf.before $conf" EXIT
	echo 'create_main_cluster = false' | as_root tee -a $conf >/dev/null
	apt_install postgresql
}

# Debian's pgbouncer package starts a service on port 6432. Stop it: the benchmarks start their
# own.
apt_pgbouncer() {
	apt_install pgbouncer
	if [ -d /run/systemd/system ]; then
		as_root systemctl disable --now pgbouncer
	else
		as_root service pgbouncer stop || say "pgbouncer was not running"
	fi
}

# Debian's haproxy package starts a service. Stop it: the comparison starts its own.
apt_haproxy() {
	apt_install haproxy
	if [ -d /run/systemd/system ]; then
		as_root systemctl disable --now haproxy
	else
		as_root service haproxy stop || say "haproxy was not running"
	fi
}

# Debian's prometheus package would start a server on port 9090, so only promtool is extracted.
apt_promtool() {
	local dir
	dir=$(mktemp -d)
	(cd "$dir" && apt-get download -q prometheus >&2 && dpkg-deb --fsys-tarfile prometheus_*.deb | tar -xO ./usr/bin/promtool >promtool)
	as_root install "$dir/promtool" /usr/local/bin/promtool
	rm -r "$dir"
}

apt_chromium() { apt_install chromium fonts-dejavu-core; }
apt_python() { apt_install python3-psycopg2 python3-psycopg python3-asyncpg python3-sqlalchemy; }
apt_venv() { apt_install python3-venv; }
apt_maven() { apt_install maven default-jdk-headless; }
apt_jdbc() { apt_install default-jdk-headless libpostgresql-jdbc-java; }
apt_node() { apt_install nodejs npm; }
apt_php() { apt_install php-cli php-pgsql; }
apt_ruby() { apt_install ruby ruby-pg; }
apt_perl() { apt_install libdbd-pg-perl; }
apt_nftables() { apt_install nftables iproute2; }
apt_patroni() { apt_install patroni python3-etcd etcd-server; }

dnf_install() {
	say "dnf install $*"
	as_root dnf install -y -q "$@" >&2
}
dnf_gcc() { dnf_install gcc glibc-devel; }
dnf_postgres() { dnf_install postgresql postgresql-server postgresql-contrib; }
dnf_pgbouncer() { dnf_install pgbouncer; }
dnf_sources() { die "source packages can only be fetched with apt-get"; }
dnf_python() { dnf_install python3-psycopg2 python3-psycopg3 python3-asyncpg python3-sqlalchemy; }
dnf_venv() { dnf_install python3 python3-pip; }
dnf_maven() { dnf_install maven java-devel; }
dnf_jdbc() { dnf_install java-devel postgresql-jdbc; }
dnf_node() { dnf_install nodejs npm; }
dnf_php() { dnf_install php-cli php-pgsql; }
dnf_ruby() { dnf_install ruby rubygem-pg; }
dnf_perl() { dnf_install perl-DBD-Pg; }
dnf_chromium() { dnf_install chromium dejavu-sans-fonts; }
dnf_promtool() { dnf_install golang-github-prometheus; } # this package starts no service
dnf_haproxy() { dnf_install haproxy; }
dnf_nftables() { dnf_install nftables iproute; }
dnf_patroni() { dnf_install patroni etcd; }

# upgrade_postgres upgrades the packages of the first directory that find_postgres_dirs prints.
# The packages would restart running servers, so it refuses to upgrade while any is running.
upgrade_postgres() {
	local dir before packages running
	dir=$(find_postgres_dirs | head -n 1)
	before=$(postgres_version "$dir")
	if command -v apt-get >/dev/null; then
		packages=$(dpkg-query -S $(printf "$dir/%s " $programs) | cut -d: -f1 | sort -u)
		as_root apt-get update -q >&2
		apt-get -s install --only-upgrade $packages | grep -q '^Inst ' || return 0
	elif command -v dnf >/dev/null; then
		packages=$(rpm -qf --qf '%{NAME}\n' $(printf "$dir/%s " $programs) | sort -u)
		! as_root dnf check-update -q --refresh $packages >&2 || return 0 # exits with 100 if there are updates
	else
		die "neither apt-get nor dnf is available; PostgreSQL stays at $before"
	fi
	running=$(ps -eo pid=,args= | awk -v at="$dir/" '$2 == at "postgres" || $2 == at "postmaster" { print $1 }')
	[ -z "$running" ] || die "not upgrading PostgreSQL $before, because servers are running; process IDs:" $running
	if command -v apt-get >/dev/null; then
		prevent_autostart
		apt_install --only-upgrade $packages
	else
		say "dnf upgrade" $packages
		as_root dnf upgrade -y -q $packages >&2
	fi
	say "upgraded PostgreSQL from $before to $(postgres_version "$dir")"
}

# prevent_autostart keeps Debian's packages from starting the clusters that are enabled at boot,
# which they would do even if an administrator had stopped them. It installs a temporary
# policy-rc.d and restores the original on exit.
prevent_autostart() {
	local policy=/usr/sbin/policy-rc.d back="rm /usr/sbin/policy-rc.d"
	if [ -e $policy ]; then
		as_root mv $policy $policy.before
		back="mv $policy.before $policy"
	fi
	# shellcheck disable=SC2064 # back is local: expand now
	trap "as_root $back" EXIT
	as_root install -m 755 /dev/stdin $policy <<-END
		#!/bin/sh
		case \$1 in postgresql*) exit 101 ;; esac
		[ ! -x $policy.before ] || exec $policy.before "\$@"
	END
}

known="gcc postgres pgbouncer sources python venv maven jdbc node php ruby perl patroni haproxy nftables chromium promtool"
[ $# -gt 0 ] || die "name at least one of: $known"
if [ "$*" = --upgrade ]; then
	"$0" postgres
	upgrade_postgres
	exit
fi
missing=()
for what in "$@"; do
	case " $known " in
	*" $what "*) "has_$what" || missing+=("$what") ;;
	*) die "unknown component $what; choose from: $known" ;;
	esac
done
[ ${#missing[@]} -gt 0 ] || exit 0

say "missing: ${missing[*]}"
if command -v apt-get >/dev/null; then
	manager=apt
	as_root apt-get update -q >&2
elif command -v dnf >/dev/null; then
	manager=dnf
else
	die "neither apt-get nor dnf is available; install ${missing[*]} manually ($wanted)"
fi
for what in "${missing[@]}"; do
	"${manager}_$what"
	"has_$what" || die "$what is still missing ($wanted)"
	say "$what is installed"
done
