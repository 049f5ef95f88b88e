# A minimal configuration of lsnproxy. lsnproxy.yaml documents every key.
# Run `lsnproxy check FILE` to test it against the servers. It prints whatever is missing.

# The PostgreSQL servers, in any order. The proxy detects the leader (the primary) and the
# followers (its replicas).
nodes:
  - 10.0.0.1:5432
  - 10.0.0.2:5432
  - 10.0.0.3:5432

# The role with which the proxy checks each server's state and replication lag. Create it on the
# leader, in the database postgres. The GRANT lets clients authenticate to the proxy with SCRAM:
#   CREATE ROLE lsnproxy LOGIN REPLICATION PASSWORD '...' IN ROLE pg_monitor;
#   GRANT SELECT (rolname, rolpassword, rolcanlogin, rolvaliduntil) ON pg_authid TO lsnproxy;
# Add these lines to pg_hba.conf on every server, with the proxy's address. Use hostssl in place of
# host to require TLS. The first line admits the monitoring role and your application's roles:
#   host all all 10.0.0.10/32 scram-sha-256
#   host replication lsnproxy 10.0.0.10/32 scram-sha-256
monitor:
  user: lsnproxy
  password: "" # the role's password; or name a file that holds it in password_file

# The admin console: psql -h 127.0.0.1 -p 6432 -U postgres lsnproxy -c 'SHOW HELP'
# Uncomment these lines to enable it for the listed roles.
#console:
#  users: [postgres]

# By default, only clients on this host can connect. Uncomment these lines to accept clients from
# other hosts, and to offer them TLS.
#listen: 0.0.0.0:6432
#tls:
#  cert_file: /etc/lsnproxy/proxy.crt
#  key_file: /etc/lsnproxy/proxy.key

# The proxy uses TLS if a server supports it. Uncomment these lines to require TLS and to verify
# the servers' certificates, which must match the addresses in nodes.
#servers:
#  ca_file: /etc/lsnproxy/db-ca.crt
