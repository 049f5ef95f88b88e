# A minimal configuration of lsnproxy. lsnproxy.yaml documents every key.

# The PostgreSQL servers, in any order. The proxy detects the leader (the primary) and the
# followers (its replicas).
nodes:
  - 10.0.0.1:5432
  - 10.0.0.2:5432
  - 10.0.0.3:5432

# The role with which the proxy checks each server's state and replication lag. The GRANT lets
# it read password hashes, so that clients can authenticate by SCRAM:
#   CREATE ROLE lsnproxy LOGIN REPLICATION PASSWORD '...' IN ROLE pg_monitor;
#   GRANT SELECT (rolname, rolpassword, rolcanlogin, rolvaliduntil) ON pg_authid TO lsnproxy;
# More reads run on followers if every server's pg_hba.conf lets the role stream WAL:
#   host replication lsnproxy <address of the proxy> scram-sha-256
monitor:
  user: lsnproxy
  # A file with the role's password. It is needed unless the servers trust the proxy.
  #password_file: /etc/lsnproxy/monitor.password
