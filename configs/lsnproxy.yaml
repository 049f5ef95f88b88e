# Reference configuration of lsnproxy: every key, with its unit, default and effect.
#
#   lsnproxy serve --config lsnproxy.yaml
#   lsnproxy check --config lsnproxy.yaml     reports all errors in the file
#
# The leader is PostgreSQL's primary, and followers are its replicas (standbys).
#
# Commented-out keys show their defaults. An unknown key is an error. Durations and sizes
# use PostgreSQL's units: 200us, 50ms, 10s, 30min, 1h, 1d; 8kB, 16MB, 1GB, where 1 kB is
# 1024 bytes. A list may be written as one comma-separated value.
#
# Environment variables override the file: LSNPROXY_POOL_SIZE=40 sets pool.size. The
# exceptions are http and http_token, because commands such as status read LSNPROXY_HTTP and
# LSNPROXY_HTTP_TOKEN. --set KEY=VALUE, such as --set pool.size=40, overrides both.
#
# SIGHUP, RELOAD on the console and `lsnproxy reload` reload the file. SHOW CONFIG shows for
# each key whether a change takes effect at once, for new connections, or after a restart.

# The PostgreSQL servers as host:port, in any order; at most 64. List all of them. The leader
# is never configured: the proxy detects it by continuous health checks. The default port is
# 5432. A directory, such as /run/postgresql, means the Unix socket in that directory.
# To add or remove a server while the proxy runs, edit this list and reload. A host name with
# several addresses means one server per address. A DNS SRV record, such as
# _postgresql._tcp.db.example.org, means the servers that it lists.
nodes:
  - 10.0.0.1:5432
  - 10.0.0.2:5432
  - 10.0.0.3:5432

dns:
  # How often the host names and SRV records in nodes are resolved. PgBouncer's dns_max_ttl
  # has the same default.
  #refresh: 15s

# The address for client connections. The host * means all local addresses. Port 0 selects a
# free port, which the proxy logs.
#listen: 127.0.0.1:6432

# The read-only endpoint, as host:port; "" disables it. Its sessions run on followers only, as
# those of a database with read_only do. Drivers see a standby there (target_session_attrs).
#listen_read_only: ""

proxy_protocol:
  # The addresses or networks of load balancers that send the PROXY protocol, version 1 or 2.
  # A TCP connection from one of them must begin with the header; no other may. The address in
  # the header is used for authentication rules, login throttling, logs and SHOW CLIENTS.
  #from: []

# A Unix socket for local clients (psql -h DIR).
unix_socket:
  # The directory of the socket; "" means no socket. The file is named after the port in
  # listen, as in .s.PGSQL.6432. If the socket cannot be opened, the proxy logs that and runs
  # without it.
  #dir: ""
  # The socket's permissions and group, which control who may connect. The default group is
  # that of the process.
  #mode: 0777
  #group: ""

# The HTTP address; "" disables HTTP. The port opens before the client port. It serves the web
# UI, the commands, and:
#   /metrics       Prometheus metrics
#   /healthz       200 while the process is running
#   /readyz        200 while there is a leader or a usable follower, else 503 with the reason
#   /readyz?write  200 while writes through this proxy are possible, else 503 with the reason
#   /readyz?strict 503 also during a pause or while a pool is exhausted; not for load balancers
#http: 127.0.0.1:9432

# The token for commands over HTTP (lsnproxy switchover, maintenance, voter, pause, reload), or
# a file that contains it. Generate one with openssl rand -hex 32, and use the same on all
# proxies. Commands from this host need no token. Commands from other hosts need it, and are
# refused if none is set. Read-only requests never need it.
#http_token: ""
#http_token_file: ""
# Whether commands from this host need the token too. Turn this on if a sidecar, a tunnel or a
# load balancer on this host forwards requests from other hosts. If it is on and no token is
# set, no command is accepted over HTTP. Metrics and health checks are not affected.
#http_token_required: false
# Whether the HTTP port uses TLS, with the first certificate of the tls section. Commands must
# then be given the address as https://HOST:PORT. When proxies connect to each other, they
# trust the CAs in the file $LSNPROXY_HTTP_CA_FILE, or else the system's CAs.
#http_tls: false

# Client authentication. By default, any role that exists on the servers logs in with its own
# password, and a password change takes effect at once. See docs/authentication.md.
auth:
  # The method for clients that match no rule.
  # auto: SCRAM or md5, depending on the role's password hash. If the proxy cannot read the
  # hashes, it requests the cleartext password, but only from local clients or over TLS with a
  # certificate from a file. Local clients need no password if the servers trust the proxy.
  # scram-sha-256, md5, password (cleartext), cert (client certificate), trust, reject: as in
  # pg_hba.conf.
  #method: auto
  # Methods for particular clients, like lines of pg_hba.conf. The first matching rule applies.
  # An omitted field, or the keyword all, matches everything. In databases, sameuser matches the
  # database named like the role, and replication matches physical replication. The address
  # local means the Unix socket, where the method peer authenticates by operating system user.
  # clientcert is as in the tls section. +group, @file and /pattern need hba_file.
  #   rules:
  #     - users: [admin]
  #       addresses: [10.0.0.0/8]
  #       tls: true
  #       method: cert
  #     - databases: [payroll]
  #       method: scram-sha-256
  #       clientcert: verify-full
  #     - addresses: [local]
  #       method: peer
  #rules: []
  # A file in the syntax of pg_hba.conf, which replaces method and rules, and a file in the
  # syntax of pg_ident.conf for the option map. A client that matches no entry is refused. The
  # servers' own pg_hba.conf sees only the proxy, so limits on client addresses, TLS and
  # certificates belong here. Changes to the files take effect within two seconds.
  #hba_file: ""
  #ident_file: ""
  # Whether only users listed in users or in auth.file may log in, whatever the method.
  #listed_users_only: false
  # Whether clients may connect only to the console and to databases listed in databases.
  #listed_databases_only: false
  # Whether the method password, in method or rules, is also used for remote clients without
  # TLS. Anyone on the network path can then read their passwords.
  #password_without_tls: false
  # How the proxy reads password hashes from the servers, as monitor.user: auto (from
  # pg_authid, or with the function that a hosting platform provides), off, or a query that
  # returns the name and the hash of the user $1, like PgBouncer's auth_query. pg_authid needs:
  #   GRANT SELECT (rolname, rolpassword, rolcanlogin, rolvaliduntil) ON pg_authid TO lsnproxy;
  #lookup: auto
  # A file in the format of PgBouncer's userlist.txt, with passwords, md5 hashes or SCRAM
  # verifiers. Its users are not looked up. Changes take effect within two seconds.
  #file: ""
  # How long the result of a login to a server is cached. This applies to a cleartext password
  # that a server has verified, and to the trial login that detects restrictions that the
  # catalog does not show.
  #recheck: 30s
  # The maximum number of connections that have not yet authenticated. 0 means a quarter of
  # max_clients, or 1000 if max_clients is 0.
  #max_unproven: 0

# TLS between clients and the proxy.
tls:
  # auto: use TLS for clients that request it. If no certificate is configured and listen is
  # not a loopback address, the proxy generates a self-signed certificate at startup.
  # off: never use TLS.
  # require: refuse clients that do not use TLS.
  #mode: auto
  # The certificate, followed by any intermediate certificates, and its key, in PEM. Renewed
  # files take effect within 10 seconds, without disconnecting clients.
  #cert_file: ""
  #key_file: ""
  # Additional certificates for other host names of this proxy, selected by SNI.
  #   certificates:
  #     - cert_file: /etc/lsnproxy/db.example.org.crt
  #       key_file: /etc/lsnproxy/db.example.org.key
  #certificates: []
  # The CAs that verify client certificates (method cert, and clientcert).
  #client_ca_file: ""
  # Certificate revocation lists in PEM, like PostgreSQL's ssl_crl_file. Every CA in a client's
  # chain needs a list that has not expired. The file is reloaded like the certificates.
  #crl_file: ""
  # Whether every TCP client must present a certificate, in addition to passing its method.
  # verify-ca: the certificate must be signed by a CA in client_ca_file.
  # verify-full: its common name must also be the user's name, or be in users[].certificates.
  #clientcert: ""

# TLS between the proxy and the servers, for all kinds of connections.
servers:
  # Like libpq's sslmode: off, prefer (use TLS if the server supports it), require, verify-ca
  # or verify-full.
  #tls: prefer
  # A file with the CAs that verify the servers' certificates, or system for the system's CAs.
  # If this is set, prefer means verify-full.
  #ca_file: ""
  # The name that every server's certificate must have, instead of the server's host in nodes.
  # For servers that share a certificate, as in CloudNativePG. It needs verify-full.
  #server_name: ""
  # The proxy's client certificate and key, for servers that request one.
  #cert_file: ""
  #key_file: ""

# Health checks. The proxy queries each server's role, timeline and LSN over connections
# outside the pools, with the same login on every server. The role should be a member of
# pg_monitor, and needs REPLICATION to read timeline histories and for wal_stream:
#   CREATE ROLE lsnproxy LOGIN REPLICATION IN ROLE pg_monitor;
#   GRANT pg_use_reserved_connections TO lsnproxy;  -- 16 and later, with reserved_connections
# Every 5 seconds the proxy also tests whether each server still accepts new connections. A
# server with log_connections = on logs these tests.
monitor:
  #user: postgres
  # The password, or a file that contains it. If neither is set, the proxy uses the user's
  # password in auth.file. If there is none, the servers must trust the proxy.
  #password: ""
  #password_file: ""
  #database: postgres
  # The time between two health checks of a server while no read is waiting. It is capped at a
  # quarter of reads.max_lag. While a read waits for a follower, the proxy checks as soon as the
  # follower is expected to have caught up, regardless of this interval.
  # Above 400ms the proxy cannot prove that it is the only proxy, so level auto queries the
  # leader before each read.
  #interval: 250ms
  # The timeout for connecting and for each response. A server that exceeds it is considered
  # down, so this limits how long a hanging server goes unnoticed.
  #timeout: 2s
  # A file on persistent storage in which the proxy records the newest timeline it has seen.
  # Without it, a proxy that starts while only a former leader is reachable treats that server
  # as the leader. A single proxy with failover.mode promote also keeps its failover state there.
  # Proxies with cluster.bind learn the leader from the election instead.
  # Remove the file if you deliberately restore the servers to an older timeline.
  #memory: ""
  # Whether to stream the leader's WAL to learn which tables each commit changes, so that a
  # read waits only for commits on its own tables. This needs the REPLICATION attribute, a
  # replication line in pg_hba.conf and one WAL sender, and receives as much data as a follower.
  # Without it, reads are just as correct, but fewer run on followers. `lsnproxy check` and
  # `lsnproxy status` show whether the stream works. See docs/wal-stream.md.
  #wal_stream: true

# Per-user settings. A user needs no entry unless auth.listed_users_only is set.
#   users:
#     - name: app
#       password: secret
#     - name: report
#       password_file: /etc/lsnproxy/report.password
#       max_connections: 10
#       max_clients: 100
#       pool:
#         mode: session
#         size: 5
# password, password_file: needed if the client's authentication gives the proxy nothing with
#  which to log in to the servers. The password applies to both clients and servers.
# certificates: other names in client certificates that may log in as this user.
# system_users: other operating system users that may log in as this user by the method peer.
# max_connections, max_clients: override pool.max_user_connections and max_user_clients.
# query_timeout, idle_transaction_timeout, client_idle_timeout: override the keys of these names.
# pool: overrides mode, size, min, reserve, reserve_wait, wait, idle and lifetime of the pool
#  section, for this user's connections in every database.
# reads: overrides the keys from consistency to advise of the reads section, for this user's
#  sessions.
#users: []

# Per-database settings. A user's settings override a database's, which override the pool and
# reads sections. The entry named "*" applies to every database without an entry of its own.
#   databases:
#     - name: archive
#       max_connections: 20
#       pool:
#         min: 2
#         idle: 1h
#       reads:
#         consistency: bounded
#         staleness: 10s
#     - name: reports
#       dbname: archive
#       user: report
#       password_file: /etc/lsnproxy/report.password
#       read_only: true
#       listed_users_only: true
# dbname: the name of the database on the servers, if it differs from the name clients use.
# user: the role that all server connections of this database log in as. Clients still
#  authenticate as themselves.
# password, password_file: that role's password, in plain text or as an md5 hash. The default
#  is the role's password in users or auth.file.
# read_only: run sessions only on followers, where writes fail with SQLSTATE 25006. The fallback
#  leader then acts like stale: the read runs on any usable follower.
# listed_users_only: overrides auth.listed_users_only.
# max_connections, max_clients: override pool.max_database_connections and max_database_clients.
# pool, reads: as in users, for all connections and sessions of this database.
#databases: []

# Connection pooling. There is one pool for each combination of server, database and user.
pool:
  # How long a client keeps its server connection, as in PgBouncer.
  # transaction: until the transaction ends. A session with state that cannot move to another
  # connection (temporary tables, LISTEN ...) is pinned to its connection on the leader for as
  # long as needed.
  # session: from the first statement that is not a read until the client disconnects; later
  # reads use that connection too. DISCARD ALL then resets the connection for the next client.
  # Until that first statement, reads go to followers.
  # statement: until the statement ends. BEGIN is refused with SQLSTATE 0A000, and a session
  # that starts a transaction block in another way is disconnected.
  #mode: transaction
  # The maximum number of connections in one pool. All pools together should stay below the
  # servers' max_connections. A few connections per server CPU give the best throughput.
  # If all connections stay in use for 100 ms, the pool opens one extra to prepare statements
  # and log clients in, because the clients that hold the others may be waiting for that.
  #size: 20
  # The number of connections that a pool keeps open after its first use, so that a burst of
  # clients does not wait for server logins.
  #min: 0
  # The number of extra connections, beyond size, that may be opened once a session has waited
  # for reserve_wait. They are closed when they are no longer used.
  #reserve: 0
  #reserve_wait: 5s
  # The maximum number of connections to one server per database (across all users) and per
  # user (across all databases). At the limit, a pool takes the slot of another pool's idle
  # connection, or of the next connection that is released. 0 means no limit.
  #max_database_connections: 0
  #max_user_connections: 0
  # The percentage of the leader's connections that reads may hold when they run there only
  # because the followers are behind, down or busy, or have cancelled them. The rest stays free
  # for writes. It applies to size and to both limits above, and is rounded down, but not below
  # one connection. 100 means no limit. It has no effect if nodes lists only one server.
  #fallback_share: 75
  # How long a session waits for a connection before it gets an error. The default is long, so
  # that a burst that lasts a minute causes no errors.
  #wait: 120s
  # A connection that has been idle for this long is closed. 0 means never.
  #idle: 10m
  # A connection older than this is closed when it is released. That frees the memory that the
  # server process has accumulated, and picks up a changed address. 0 means no limit.
  #lifetime: 1h
  # The timeout for opening a server connection, including the login.
  #connect: 5s

# Read routing and consistency. See docs/consistency.md.
reads:
  # The consistency level, unless the session or the statement sets one. A read sees:
  #   leader    everything, because it runs on the leader
  #   strong    every commit that was acknowledged to any client before the read arrived
  #   auto      every commit that was acknowledged through any lsnproxy
  #   service   what session sees, and every commit acknowledged through this proxy
  #   session   everything that its own session has written or read
  #   bounded   every commit that is older than reads.staleness
  #   eventual  whatever the follower has replayed
  #consistency: auto
  # The maximum staleness at level bounded, in time and in bytes of WAL. 0 disables that bound.
  # A bound in bytes makes each read as expensive as at level strong.
  #staleness: 1s
  #staleness_bytes: 0
  # How long a read waits for a follower to catch up, which usually takes about a millisecond.
  # 0 means no waiting. A read also does not wait if every follower is known to lag by more
  # than this. auto means at most 3ms at level auto, after which the read runs on the leader,
  # and 50ms at the other levels.
  #wait: auto
  # Overrides wait for single levels. A wait that is set for a session applies at every level.
  #   level_wait:
  #     strong: 200ms
  #     auto: 20ms
  #     service: 100ms
  #     session: 100ms
  #     bounded: 0
  #     eventual: 0
  # What happens to a read when the wait times out (fallback), and when there is no usable
  # follower (no_follower).
  # leader: the read runs on the leader.
  # error: the read fails with SQLSTATE LS002.
  # stale: the read runs on a follower, regardless of its lag.
  #fallback: leader
  #no_follower: leader
  # How a client receives the session token that covers its writes.
  # inline: with the response to the write. This costs one LSN query after each commit.
  # lazy: with the response to the next read that needs the token. The LSN query is deferred
  # until then, and is shared by all reads that are waiting.
  # off: like lazy, but the client receives the token only on request.
  #delivery: inline
  # How a session learns that a failover may have lost its writes.
  # error: the next statement fails once with SQLSTATE LS001.
  # notice: the session gets a warning with that SQLSTATE, and the statement runs.
  #lost_write: error
  # Whether explicit READ COMMITTED transactions start on a follower, and move to the leader
  # at their first statement that is not a read.
  #optimistic: true
  # Dry run: all statements run on the leader. The proxy counts the reads that would have run
  # on followers, how long they would have waited, and how many would have been stale on a
  # follower without this proxy. SHOW ADVICE and the web UI show the results.
  #advise: false
  # The maximum replication lag. A follower that exceeds either limit is out of rotation until
  # it catches up, because most waits for it would time out, and a session that has not written
  # would read old data. max_lag limits the time since the leader was at the follower's LSN,
  # and the time for which the follower's WAL receiver has been disconnected. max_lag_bytes is
  # in bytes of WAL. 0 means no limit. A follower whose replay is paused is always taken out of
  # rotation at once. While the proxy cannot reach the leader, the age of the leader's last known
  # LSN counts as lag.
  #max_lag: 10s
  #max_lag_bytes: 16MB
  # How the proxy chooses among followers that have caught up: weight (randomly, by the weights
  # below) or nearest (the follower with the least lag). A session stays on its follower as
  # long as that follower qualifies and has a free connection.
  #prefer: weight
  # Load-balancing weights, from 0 to 1000. An unlisted server has weight 1. A server with
  # weight 0 gets reads only if no other follower qualifies and has a free connection.
  #   weights:
  #     - node: 10.0.0.3:5432
  #       weight: 2
  #weights: []
  # A follower that returns to rotation has cold caches, so its share of the reads grows to its
  # full weight over this time. 0 means at once.
  #slow_start: 30s
  # A session stays on one follower between reads. At this interval it checks whether the
  # weights assign it to another follower, such as one that it had to leave or that has
  # recovered, and moves there, provided that it would not see older data. With 0, a session
  # moves only when it must, and after its writes.
  #return_after: 10s
  # The timeout for a follower whose host vanishes without closing its connections. If the
  # follower has neither answered nor refused health checks for this long (and monitor.timeout
  # has expired), the proxy abandons the statements that wait for it, except on connections
  # that have received data since. A READ ONLY transaction fails with SQLSTATE 08006. A read that
  # has returned nothing yet is retried on another server, and sooner if the follower is
  # unreachable. Statements on an unreachable leader are abandoned after this time or
  # leader_wait, whichever is longer; those on a slow leader never are. 0 means no timeout.
  #silence: 10s

# Replication connections from clients such as pg_basebackup, pg_receivewal, pg_recvlogical and
# followers. Each gets a dedicated connection to the leader, outside the pools, and the proxy
# relays the data without inspecting it.
replication:
  # The maximum number of replication connections; further ones fail with SQLSTATE 53300. Keep
  # it within the leader's max_wal_senders, minus the senders of its own followers. 0 refuses
  # all replication connections.
  #max_connections: 10

# The admin console: a virtual database on the client port, in which the proxy itself answers
# simple queries, as from psql. SHOW HELP lists the commands and tables: nodes, pools, clients,
# servers, config, members, lease, failovers ...
console:
  # The console's database name. It hides a database of the same name on the servers. Note that
  # a client that names no database connects to the database named like its user. With the name
  # pgbouncer, the console also has PgBouncer's tables, with the names and columns that
  # exporters and operators expect.
  #database: lsnproxy

  # The roles that may use the console. They authenticate like all other clients. If both lists
  # are empty, the console is disabled. watchers are read-only users, like PgBouncer's
  # stats_users; "*" there means every authenticated user. users may also run SWITCHOVER, pause
  # databases, disconnect clients and shut down the proxy.
  #users: []
  #watchers: []

# A cluster of proxies in front of the same servers. The proxies elect a coordinator, and write
# only to the leader named in the coordinator's decree (the leader record), once a majority has
# stored it. Without bind, the proxy is standalone. See docs/multiple-proxies.md.
cluster:
  # This proxy's name in the cluster, which must not change across restarts. "" means the host
  # name.
  #id: ""
  # The host:port for traffic between proxies (TCP and UDP), and the address at which the other
  # proxies reach that port, if it differs.
  #bind: ""
  #advertise: ""
  # The bind addresses of other proxies; the list may include this proxy's own. One reachable
  # proxy is enough to discover all the others.
  #join: []
  # The key that encrypts all traffic between proxies, or a file that contains it: 16, 24 or 32
  # bytes in base64 (openssl rand -base64 32), the same on all proxies. A proxy without the key
  # is ignored. If no key is set, anyone who can reach bind can choose the leader.
  #key: ""
  #key_file: ""
  # Proxies with a different label are ignored. This separates two clusters in one network.
  #label: lsnproxy
  # A directory on persistent storage, for votes and decrees. A proxy that loses it loses its
  # vote; restore the vote with `lsnproxy voter remove ID`, then `lsnproxy voter add ID`.
  #data: ""
  # The initial voters: either the ids of three or five proxies (voters), or their number
  # (expect), in which case the smallest ids among the proxies present become voters. These
  # keys apply only when the cluster is bootstrapped, which waits for all initial voters, and
  # must be the same on all proxies. A proxy with neither key has no vote until `lsnproxy voter
  # add ID`. Two voters cannot tolerate a failure: writes stop while either is unreachable.
  #voters: []
  #expect: 0
  # The following three times must be the same on all proxies.
  # The interval between the coordinator's heartbeats.
  #heartbeat: 100ms
  # How long the other proxies wait for a heartbeat before they elect a new coordinator. The
  # actual wait is random, up to twice this value. It must be at least 5 heartbeats.
  #election: 1s
  # The write lease: how long a proxy may write without hearing from the coordinator. A proxy
  # that is cut off stops writing within this time, and no other server is promoted earlier.
  # It must be at least 3 election timeouts plus 3 heartbeats.
  #lease: 4s

# The client ports (host:port) of the proxies behind the same load balancer. A cancel request that
# matches no session here is forwarded to all of them, without TLS. A host name stands for all its
# addresses, and the list may include this proxy. The proxies of a cluster do not use this key.
#cancel_peers: []

# Failover and switchover. See docs/failover.md.
failover:
  # observe: another tool (Patroni, CloudNativePG, repmgr) or an operator promotes. The proxy
  # follows the node that accepts writes on the newest timeline. If two do, writes stop. It does
  # not leave a healthy leader for a node that lacks its commits.
  # promote: the coordinator promotes a follower when the leader fails or on `lsnproxy
  # switchover`. A proxy without a cluster section is its own coordinator.
  #mode: observe
  # How long the leader must be unresponsive to a majority of the voters before a failover
  # starts. There is no failover if a follower has heard from the leader within this time. The
  # coordinator waits equally long for unresponsive followers before it chooses a candidate.
  #timeout: 3s
  # async: promote the follower that has received the most WAL.
  # sync: promote only a synchronous standby, and only if no other server can have a commit
  # that it lacks. If synchronous_standby_names lists n standbys, of which k must confirm each
  # commit, n-k+1 must be reachable. The new leader requires as many confirmations as the old.
  #durability: async
  # The maximum WAL loss. A follower is not promoted if it lacks more than this of the former
  # leader's WAL, measured against the highest LSN that a proxy or follower has seen. The
  # failover then waits for an operator or for the former leader to return.
  #max_lost_bytes: 1MB
  # Whether all servers except the former leader must be reachable before a candidate is
  # chosen. If false, an unreachable follower counts with the WAL it had when it was last seen.
  #require_all_followers: false
  # With durability sync: whether a failed leader is kept if its successor would have too few
  # synchronous standbys to commit. Writes then resume when the leader returns. It has no effect
  # on a cluster that lacks a standby after every failover, such as one of two servers.
  #require_standby: true
  # Promotion priorities, from 1 (the default) to 1000, or never (also written 0). The healthy
  # follower with the highest priority is promoted, after it has received any WAL that it lacks
  # from another follower.
  #   priorities:
  #     - node: 10.0.0.3:5432
  #       priority: never
  #priorities: []
  # After `count` automatic failovers within `window`, the next one begins only when the leader
  # has been lost for `delay`. A count of 0 disables the limit.
  limit:
    #count: 3
    #window: 5m
    #delay: 30s
  # How long a switchover may hold writes. After four fifths of it, the switchover is canceled
  # and the leader resumes. Keep it between 2.5 times cluster.lease and leader_wait, or waiting
  # clients can fail.
  # It is also the longest time that a failover waits for a preferred follower to catch up.
  #drain: 10s
  # The role that performs failovers; "" means monitor.user with its password.
  # docs/privileges.md lists the privileges that the role needs.
  #user: ""
  #password: ""
  #password_file: ""
  # The database in which the coordinator records nodes and failovers, in the tables
  # lsnproxy.replication_node, leader_lease and failover_log; "" means monitor.database.
  #database: ""
  # Whether those tables are written. In mode observe they are written only if the schema
  # lsnproxy already exists. `lsnproxy status` shows the latest failovers in any case.
  #record: true
  # External commands, each a list of the program and its arguments. A hook receives a JSON
  # object on standard input.
  hooks:
    # Runs when the leader stops responding.
    #suspect: []
    # Runs for the former leader before a failover promotes another server, and is waited for.
    # It also runs when a former leader cannot be made read-only by SQL, as in a switchover.
    #fence: []
    # Whether the fence hook must exit with status 0. If true, a failure blocks a failover until
    # a retry succeeds, and cancels a switchover.
    #fence_required: false
    # These run when a server refuses to be promoted or repointed by SQL, and must exit with
    # status 0.
    #promote: []
    #repoint: []
    # Runs for a node that has to be rewound.
    #rejoin: []
    # A hook that runs longer than this is terminated.
    #timeout: 30s
  # For mode observe: the URL of each node's Patroni REST API. The proxy does not accept a node
  # as the leader while its agent denies that it is the primary (GET /primary), and stops
  # writing to the leader once the agent has denied that for failover.timeout. A leader whose
  # agent is unreachable is kept, unless a primary on a newer timeline has Patroni's lock.
  #   patroni:
  #     - node: 10.0.0.1:5432
  #       url: http://10.0.0.1:8008
  #patroni: []
  # The CAs (PEM) that verify the agents' HTTPS certificates; "" means the system's CAs.
  #patroni_ca_file: ""

# Detection of dead peers on client and server connections; see tcp(7). A value of 0 means the
# kernel's default.
tcp:
  # Whether to send TCP keepalive probes. Probes start after keepidle without traffic and
  # repeat every keepintvl. After keepcnt unanswered probes the connection is closed.
  #keepalive: true
  #keepidle: 60s
  #keepintvl: 10s
  #keepcnt: 3
  # How long sent data may remain unacknowledged before the connection is closed. This also
  # affects a live peer that does not read, such as a client that pages through its rows, or a
  # server that waits for a lock during COPY.
  #user_timeout: 0

# How long a statement that needs the leader waits while there is no leader, before it fails
# with SQLSTATE 57P03. If this is longer than a failover takes, clients that are between
# transactions see no error.
#leader_wait: 10s

# A client that has not logged in within this time is disconnected, like with PostgreSQL's
# authentication_timeout.
#login_timeout: 60s

# A client whose statement has run on a server for this long is disconnected with SQLSTATE 57014,
# and the statement is cancelled. If the statement may have committed, the SQLSTATE is 08007
# (outcome unknown). Waiting for a connection or during a pause does not count. PostgreSQL's
# statement_timeout keeps the session, so set that lower and use this as a backstop. 0 disables
# the timeout. An entry of users can override this key and the next two.
#query_timeout: 0

# A client that is idle inside a transaction for this long is disconnected with SQLSTATE 25P03,
# and the transaction is rolled back. 0 disables the timeout.
#idle_transaction_timeout: 0

# A client that is idle outside a transaction for this long is disconnected with SQLSTATE 57P05,
# unless it is pinned to a server connection, for example by LISTEN. 0 disables the timeout.
#client_idle_timeout: 0

# The maximum number of clients; further ones fail with SQLSTATE 53300. With 0, only the number
# of file descriptors limits clients. The proxy raises that number to its hard limit.
#max_clients: 0

# The maximum number of clients per database (across all users) and per user (across all
# databases); further ones fail with SQLSTATE 53300. 0 means no limit.
#max_database_clients: 0
#max_user_clients: 0

# The maximum number of prepared statements on one server connection. At the limit, the least
# recently used one is closed. Clients are not affected: the proxy prepares it again on demand.
#max_prepared_statements: 200

# Whether to append the client's address to application_name, as in "shop - 10.0.0.7", for
# pg_stat_activity and the server log. A SET by the client replaces the whole value.
#application_name_add_host: false

engine:
  # The number of event loops that serve clients; each uses at most one CPU. 0 means one loop
  # per two CPUs, because the other ends of the connections need CPU time too, and a busier
  # loop is more efficient.
  #loops: 0
  # Has no effect: the event loops always use epoll. auto, epoll and io_uring are accepted;
  # io_uring logs a warning.
  #kernel: auto

# The proxy logs to standard error. It logs each state change of a server or of the proxy and
# each refused login, but no queries.
log:
  # debug, info, warn or error.
  #level: info
  # text, or json for one object per line.
  #format: text
  # Whether to log each client login, and each disconnection with its reason.
  #connections: false
  #disconnections: false
  # Whether to log the errors that clients get for lack of a server or of capacity: a pool
  # timeout, too many clients, no leader. The first error of a kind is logged, and after that
  # the count of such errors each minute.
  #pooler_errors: true
  # Whether to log the number of clients and the activity in all databases once a minute.
  #stats: false
  # Log the statements of each request that takes at least this long, including its wait for a
  # connection. The log has their fingerprints and their text without literals. 0s logs none.
  #slow_queries: 0s

# How long clients may take to finish their transactions after SIGINT or SIGTERM. Clients are
# disconnected between transactions, with SQLSTATE 57P01: idle clients first, and all clients
# once half of this time has passed. A second signal ends the wait.
#shutdown_grace: 10s

# After a take-over, the old process keeps serving the clients that cannot move to the new
# one: TLS clients, pinned sessions and replication connections.
take_over:
  # How long it serves them at most. It then shuts down within shutdown_grace. Choose a time
  # whose first nine tenths exceed the connection lifetime of the applications' pools, which
  # is 1 hour for pgxpool and 30 minutes for HikariCP. 0 starts the shutdown immediately.
  #keep_clients: 70m
  # Idle time outside a transaction after which it disconnects such a client, unless the
  # session is pinned. The idle time is at least 2s, so that pools test the connection before
  # they use it. In the last tenth of keep_clients it is always 2s. 0 means no limit until then.
  #keep_idle_clients: 5m

test:
  # Disables all consistency guarantees: reads go to any usable follower, regardless of its
  # lag. This key exists to show that the consistency checker detects stale reads.
  #ignore_positions: false
