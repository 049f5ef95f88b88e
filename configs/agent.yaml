# The configuration of "lsnproxy agent", which runs on each database host. See docs/agent.md.
# Keys that are commented out are optional.

agent:
  # This host's server, exactly as the proxies list it in nodes.
  node: db1:5432
  # The server's data directory.
  data: /var/lib/postgresql/15/main
  # The directory of pg_ctl, pg_rewind and pg_basebackup. By default they are searched for in PATH.
  pg_bin: /usr/lib/postgresql/15/bin
  # The HTTP address of every proxy: HOST:PORT, or https://HOST:PORT with http_tls.
  proxies: [proxy1:9432, proxy2:9432, proxy3:9432]
  # A libpq connection string, without host and port, that works on every server. The role needs
  # the privileges for rejoining (docs/privileges.md). Put its password in ~/.pgpass.
  # An application_name becomes the server's name as a standby, which synchronous_standby_names
  # must list. So leave it out, or give each server its own.
  connection: user=rewind dbname=postgres

  # The server's configuration file. By default it is taken from the server's last start, or found
  # in the data directory or /etc/postgresql.
  # pg_config_file: /etc/postgresql/15/main/postgresql.conf
  # A command that starts the server, for servers that systemd should supervise. By default the
  # agent runs pg_ctl with the options of the server's last start.
  # start_command: [sudo, systemctl, restart, postgresql@15-main]

# The proxies' http_token. Proxies on other hosts require it. Use one of the two keys.
# http_token: change me
# http_token_file: /etc/lsnproxy/http_token
# The CA of the proxies' HTTPS certificates. By default the system's CAs are trusted.
# http_ca_file: /etc/lsnproxy/ca.crt

# log:
#   level: info     # debug, info, warn or error
#   format: text    # or json
