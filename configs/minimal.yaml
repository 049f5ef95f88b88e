# All that a proxy needs to know. lsnproxy.yaml has every key.

# The servers, in any order: which one leads is found out.
nodes:
  - 10.0.0.1:5432
  - 10.0.0.2:5432
  - 10.0.0.3:5432

# The proxy's own login on each of them, to see who leads and how far the others are:
#   CREATE ROLE lsnproxy LOGIN REPLICATION IN ROLE pg_monitor;
# More reads run on followers if every server's pg_hba.conf lets it stream WAL:
#   host replication lsnproxy <address of the proxy> scram-sha-256
monitor:
  user: lsnproxy
