# Configuration of lsnproxy: every key, with its unit, its default and the reason.
#
#   lsnproxy serve --config lsnproxy.yaml
#   lsnproxy check --config lsnproxy.yaml     says everything that is wrong with it
#
# Keys in comments stand at their defaults. A key that does not exist is an error.
# Times and sizes have PostgreSQL's units: 200us, 50ms, 10s, 30min, 1h, 1d; 8kB, 16MB,
# 1GB, where 1 kB is 1024 bytes. A list may be written as one value, its parts separated
# by commas.
#
# The environment goes before the file: LSNPROXY_POOL_SIZE=40 is pool.size. Only http and
# http_token cannot be set so: commands like status read LSNPROXY_HTTP and
# LSNPROXY_HTTP_TOKEN. Before both goes --set KEY=VALUE, such as --set pool.size=40.
#
# SIGHUP, RELOAD on the console and `lsnproxy reload` have a running proxy read it again.
# SHOW CONFIG tells of each key whether it changes at once, for new connections, or by a
# restart.

# The servers, host:port each, in any order; at most 64. Name all of them: which one
# leads is found out by asking, again and again, so it is never configured. The port is
# 5432 if it is left out. A folder, like /run/postgresql, stands for the Unix socket in it.
# Servers can be added and taken out while the proxy runs: change this and reload. A name
# with several addresses stands for a server at each, and a service's record (SRV) in DNS,
# like _postgresql._tcp.db.example.org, for those that it names.
nodes:
  - 10.0.0.1:5432
  - 10.0.0.2:5432
  - 10.0.0.3:5432

# How often names and records among nodes are looked up. PgBouncer's dns_max_ttl has the same default.
dns:
  #refresh: 15s

# Where clients connect. * is every address of this host, and port 0 takes a free one,
# which the log tells.
#listen: 127.0.0.1:6432

# The Unix socket that clients on this host find with psql -h DIR: .s.PGSQL.6432 in this
# folder, by the port above. One that cannot be opened is told of in the log, and the proxy
# runs without it. mode and group say who may connect; the group is the process's by default.
unix_socket:
  #dir: ""
  #mode: 0777
  #group: ""

# Where /metrics (Prometheus), /healthz (200 while the process lives) and /readyz
# (200 while a leader or a usable follower is known, else 503 and why; /readyz?write
# likewise while something can be written through this proxy) are answered.
# It is open before the client port is. "" for nowhere.
#http: 127.0.0.1:9432

# Commands over HTTP (lsnproxy switchover, maintenance, voter) need no more than to come
# from this host. From others they need this token, the same on all proxies, or a file
# that holds it (openssl rand -hex 32); without one they are refused. What only reads
# needs none.
#http_token: ""
#http_token_file: ""
# Whether commands from this host need the token, too. Turn it on where a sidecar, a tunnel
# or a load balancer on this host passes on the requests of others. Without a token, no
# command is accepted over HTTP. Metrics and health checks are not affected.
#http_token_required: false
# Whether HTTP is encrypted, with the first certificate of the section tls. It is
# https://HOST:PORT then, also where commands name it. Proxies that ask each other trust
# the authorities of the system, or those in the file $LSNPROXY_HTTP_CA_FILE.
#http_tls: false

# How clients prove who they are. By default a role that the servers know logs in with its
# own password, and a changed password counts at once: docs/security.md.
auth:
  # auto: by SCRAM or md5, whichever the role's password is kept for; by a password in
  # clear, over TLS with a certificate from a file or from this host only, where the servers'
  # secrets cannot be read. A client on this host needs nothing if the servers trust the proxy.
  # scram-sha-256, md5, password (in clear), cert (a client's certificate), trust and
  # reject: as in pg_hba.conf.
  #method: auto
  # Other methods for some, like lines of pg_hba.conf: the first rule that matches counts.
  # What it leaves out matches everything, and so does all. Of databases, sameuser is that of
  # the role's name, and replication stands for physical replication. The address local stands
  # for the Unix socket; by the method peer a client there is who its system user is.
  # clientcert is as in the section tls. +group, @file and /pattern need hba_file.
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
  # A file in the syntax of pg_hba.conf, in place of method and rules, and one in the syntax of
  # pg_ident.conf for its option map. A client that matches no entry is refused. The servers'
  # own pg_hba.conf sees only the proxy, so limits on client addresses, TLS and certificates
  # belong here. Changes of the files take effect within two seconds.
  #hba_file: ""
  #ident_file: ""
  # Whether only users with an entry in users or in file are admitted, by any method.
  #listed_users_only: false
  # Whether only the console and databases with an entry in databases can be connected to.
  #listed_databases_only: false
  # Whether the method password, in method or rules, also asks clients on other hosts that do
  # not use TLS. Anybody on the network path can then read their passwords.
  #password_without_tls: false
  # How what the servers keep of a password is read, with the login of the section monitor:
  # auto (from pg_authid, or by the function that a platform has for it), off, or a query
  # that returns name and secret of the user $1, like PgBouncer's auth_query.
  #   GRANT SELECT (rolname, rolpassword, rolcanlogin, rolvaliduntil) ON pg_authid TO lsnproxy;
  #lookup: auto
  # Secrets of users who are not looked up, in the format of PgBouncer's userlist.txt:
  # passwords, md5 hashes or SCRAM secrets. Changes take effect within two seconds.
  #file: ""
  # How long the result of a login to a server is reused: a clear-text password that a server has
  # verified, and the trial login that checks what the catalog does not show.
  #recheck: 30s
  # Most clients at once that have not proved who they are. 0: a quarter of max_clients.
  #max_unproven: 0

# Encryption between clients and the proxy.
tls:
  # auto: for clients that ask for it, with a certificate that is made at the start if none
  # is given and listen is not on loopback. off: for nobody. require: clients without it are
  # refused.
  #mode: auto
  # Certificate, with those that lead to its authority behind it, and key, in PEM. New files
  # are taken up within 10 seconds, and cut nobody off.
  #cert_file: ""
  #key_file: ""
  # More of them for other names of this proxy, told apart by the name that clients ask for.
  #   certificates:
  #     - cert_file: /etc/lsnproxy/db.example.org.crt
  #       key_file: /etc/lsnproxy/db.example.org.key
  #certificates: []
  # The authorities whose certificates clients may log in with (method cert).
  #client_ca_file: ""
  # Certificate revocation lists in PEM, as PostgreSQL's ssl_crl_file: every CA in a client's
  # chain needs one that has not expired. The file is read again like the certificates.
  #crl_file: ""
  # Whether every TCP client must present a certificate, in addition to passing its method.
  # verify-ca: one that is signed by a CA in client_ca_file. verify-full: its common name must
  # also be the user's name, or one of the user's certificates.
  #clientcert: ""

# Encryption between the proxy and the servers, on every kind of connection.
servers:
  # As libpq's sslmode: off, prefer (if the server can), require, verify-ca or verify-full.
  #tls: prefer
  # The authorities that vouch for the servers' certificates, or system for those of this
  # system. With them prefer means verify-full.
  #ca_file: ""
  # The proxy's own certificate, for servers that ask for one.
  #cert_file: ""
  #key_file: ""

# The proxy's own login, the same on every server: it asks for their role, timeline
# and position, over connections that are not from the pool. The user should be a
# member of pg_monitor, and have REPLICATION for the history of timelines and wal_stream:
#   CREATE ROLE lsnproxy LOGIN REPLICATION IN ROLE pg_monitor;
#   GRANT pg_use_reserved_connections TO lsnproxy;  -- from 16 on, with reserved_connections
# Every 5 seconds it is looked whether the server still takes connections; with
# log_connections = on it logs these, too.
monitor:
  #user: postgres
  # The password, or a file that holds it, so that it need not stand here. Without
  # either it is the user's in auth.file, if there is one; else the servers must trust the proxy.
  #password: ""
  #password_file: ""
  #database: postgres
  # Pause between two looks at a server while nobody waits for anything; it is
  # shortened to a quarter of reads.max_lag. While a read waits for a server, that is
  # asked as soon as it can be expected to have got there, whatever this says.
  # Above 400ms the proxy cannot prove that it is the only one, so level auto asks the
  # leader before each read.
  #interval: 250ms
  # How long connecting and each answer may take. A server that takes longer is taken
  # for down, so this bounds how soon a hanging one is noticed.
  #timeout: 2s
  # A file that survives restarts, for the newest timeline that was seen. Without it a
  # proxy that is started while only an old leader can be reached takes that for the
  # leader. Proxies that take part in elections know who leads from those. Remove the
  # file when the servers are restored to an older timeline on purpose.
  #memory: ""
  # Stream the leader's WAL to learn which tables each commit changes, so that a read
  # waits only for commits on its own tables. It needs the REPLICATION attribute, a
  # replication line in pg_hba.conf and one WAL sender, and receives as much as a follower
  # does. Without it reads are just as correct, but fewer run on followers. `lsnproxy
  # check` and `lsnproxy status` say whether it works (docs/followers.md).
  #wal_stream: true

# Settings of users. Nobody needs to be listed, unless auth.listed_users_only is set. A password,
# or a file that holds it, is for users whom the proxy cannot log in to the servers by what
# they prove: it holds for clients and servers.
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
# certificates are the names in certificates that the user may come with, beside his own;
# system_users are those who may be him by the method peer, beside the one of his name.
# max_connections and max_clients are the user's own pool.max_user_connections and
# max_user_clients; pool has the keys of the section pool from mode to lifetime, with
# the same meaning, for this user's connections in every database; reads has the keys
# of the section reads from consistency to advise, for this user's sessions.
#users: []

# The same for databases: max_connections and max_clients are the database's own
# pool.max_database_connections and max_database_clients, and pool holds for all
# connections to it, reads for all sessions in it. What is said of the user goes before
# what is said of the database, and that before the sections pool and reads. dbname is the
# database on the servers, if clients ask for it by another name. The entry named "*" applies to
# every name that has no entry of its own.
# user is the role that all server connections of the database log in as, with password or
# password_file (plain text or an md5 hash; by default that user's in users or auth.file).
# Clients still authenticate as themselves. read_only runs sessions on followers only, where
# writes fail with SQLSTATE 25006. There, fallback leader means stale: any usable follower.
# listed_users_only overrides that of the section auth.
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
#databases: []

# Server connections. Each server has a pool of its own for each database and user.
pool:
  # How long a client keeps its server connection, as with PgBouncer.
  # transaction: until its transaction ends. What cannot move to another connection
  # (temporary tables, LISTEN ...) makes it keep the connection, on the leader, for as
  # long as needed.
  # session: from its first statement that is not a read until it leaves, reads
  # included; DISCARD ALL then readies the connection for the next. Before that, reads
  # go to followers.
  # statement: until the statement ends. BEGIN is refused with SQLSTATE 0A000; a
  # session that begins a transaction block in another way ends.
  #mode: transaction
  # Most connections of one pool. All pools together should stay below the servers'
  # max_connections; a few connections per processor of a server do the most work.
  # While all are held for 100 ms, one more is opened to prepare statements and to log
  # clients in: those who hold the others may be waiting for that.
  #size: 20
  # Connections kept open once a client has needed one, so that a burst need not wait
  # for logins.
  #min: 0
  # Connections beyond size that may be opened once a session has waited for
  # reserve_wait. They are closed when nobody uses them.
  #reserve: 0
  #reserve_wait: 5s
  # Most connections to one server for one database, whoever the user, and for one
  # user, whatever the database. A pool that needs a connection when there are as many
  # gets one of another pool: an idle one, or one that comes back. 0: no limit.
  #max_database_connections: 0
  #max_user_connections: 0
  # How long a session waits for a connection before it gets an error. Long, because
  # a burst that is over in a minute should not become errors.
  #wait: 120s
  # A connection that nobody has used for so long is closed. 0: never.
  #idle: 10m
  # A connection this old is closed when it comes back: the memory that a server
  # process gathers is freed, and a changed address is found. 0: never.
  #lifetime: 1h
  # How long opening a connection may take, login included.
  #connect: 5s

reads:
  # What a read may miss, where neither the session nor the statement says otherwise
  # (docs/consistency.md):
  #   leader    nothing: it runs on the leader
  #   strong    nothing that anybody was told of before the read arrived
  #   auto      no commit that was acknowledged through any lsnproxy
  #   service   nothing that anybody was told of through this proxy
  #   session   nothing that its own session has written or read
  #   bounded   what is newer than reads.staleness
  #   eventual  anything
  #consistency: auto
  # The bound of bounded: how old what is missed may be at most, and how much log it
  # may be. 0: no bound of that kind. One in bytes costs each read what strong costs.
  #staleness: 1s
  #staleness_bytes: 0
  # How long a read waits for a follower that will do. Followers usually need about a
  # millisecond. 0: do not wait. A read does not wait either if every follower is
  # known to be further behind than this. auto: at level auto a read waits at most
  # 3ms and then runs on the leader; at the other levels it waits 50ms.
  #wait: auto
  # What levels have in its place; what is set for a session counts at every level.
  #   level_wait:
  #     strong: 200ms
  #     auto: 20ms
  #     service: 100ms
  #     session: 100ms
  #     bounded: 0
  #     eventual: 0
  # What becomes of a read when that is over, and of one for which there is no usable
  # follower at all: leader (it runs there), error (SQLSTATE LS002) or stale (it runs
  # on a follower, whatever that one has applied).
  #fallback: leader
  #no_follower: leader
  # How a client gets the token that covers what it has written: inline (with the answer
  # to the write, which costs a question behind each commit), lazy (the question is left
  # until a read needs it, is shared by all who wait then, and the token comes with that
  # read's answer) or off (as lazy, and the client gets it only if it asks).
  #delivery: inline
  # How a session is told that a failover may have lost what it has written: error (its
  # next statement fails, once, with SQLSTATE LS001) or notice (a warning of that
  # SQLSTATE, and the statement runs).
  #lost_write: error
  # Explicit transactions at READ COMMITTED begin on a follower, and go on on the leader
  # from their first statement on that is not a read (docs/consistency.md).
  #optimistic: true
  # A dry run: everything runs on the leader, and the proxy counts what would have run on
  # followers, how long it would have waited, and what would have been stale there without
  # this proxy. SHOW ADVICE and the page tell (docs/consistency.md).
  #advise: false
  # A follower further behind than either of these is left out until it has caught
  # up. Waiting for it would be in vain more often than not, and a session that has
  # not written would read an old state. In time: how long ago the leader was where
  # the follower is, or for how long nothing could come from it: the follower's receiver
  # has no connection. In bytes: of log. 0: no limit. One whose replay is paused is left
  # out at once in any case.
  #max_lag: 10s
  #max_lag_bytes: 16MB
  # Which of several followers that will do: weight (at random, by the weights below)
  # or nearest (the one that is least behind). A session stays where it is as long as
  # that will do.
  #prefer: weight
  # Servers that should get more or fewer of the reads than others. A server that is
  # not listed has weight 1; one of weight 0 serves only when no other will do.
  #   weights:
  #     - node: 10.0.0.3:5432
  #       weight: 2
  #weights: []
  # A follower that comes back has cold caches: its part of the reads grows to its
  # weight in this time. 0: at once.
  #slow_start: 30s
  # A session stays on its follower from read to read. So often it looks whether another
  # is its own by weight, one that it had to leave or that has come back, and goes there
  # (but never back in time). 0: only when it must, and after its writes.
  #return_after: 10s
  # A follower whose host vanishes ends no connection. When it has neither answered nor
  # refused the monitor for so long (which monitor.timeout has to pass for first), what
  # waits for it is given up, unless something has come over that very connection since: a
  # read of which nothing was answered yet runs elsewhere, a transaction that is READ ONLY
  # fails with SQLSTATE 08006. 0: never.
  #silence: 10s

# Replication connections, as pg_basebackup, pg_receivewal, pg_recvlogical and
# followers open them, each get a connection of their own to the leader, outside the
# pools, whose bytes pass unseen.
replication:
  # Most of them at once; one more gets SQLSTATE 53300. Not above the leader's
  # max_wal_senders, less what its own followers use. 0: none.
  #max_connections: 10

# The console: a database of this name at the client port, where the proxy itself
# answers, by simple queries as from psql. SHOW HELP lists what it knows: nodes, pools,
# clients, servers, config, members, lease, failovers ... A database of the same name on
# the servers is hidden by it. Mind that a client that names no database asks for the one
# of its user's name.
console:
  # With the name pgbouncer it has PgBouncer's tables, by the names and columns that
  # exporters and people know, and its own beside them.
  #database: lsnproxy

  # Who may connect to it, as roles that prove who they are like all clients; without any
  # there is no console. watchers may have things shown; users may also have another server
  # lead (SWITCHOVER), pause databases, end clients and end the proxy. "*" in watchers is every
  # authenticated user.
  #users: []
  #watchers: []

# Other proxies in front of the same servers. They elect one that coordinates them,
# and write only under what it decrees and a majority has recorded: docs/failover.md.
# Without bind there are no others.
cluster:
  # This proxy's name among them, the same after each restart; "" for the host's name.
  #id: ""
  # Where it speaks with the others, host:port, by TCP and UDP; and how they reach it
  # there, if that differs.
  #bind: ""
  #advertise: ""
  # The bind addresses of others, in a list; it may hold this one's own. One that
  # answers is enough, and makes all known.
  #join: []
  # 16, 24 or 32 bytes in base64, the same on all proxies (openssl rand -base64 32),
  # or a file that holds them: all they say to each other is encrypted with it. Who
  # has no key, or another, is not heard. Without one, whoever can reach bind can say
  # who leads the database.
  #key: ""
  #key_file: ""
  # Proxies with another label are not heard: for two clusters in one network.
  #label: lsnproxy
  # A directory that survives restarts, for votes and decrees. A proxy that loses it
  # has lost its vote: `lsnproxy voter remove ID`, then `lsnproxy voter add ID`.
  #data: ""
  # Who votes: the ids of three or five proxies, in a list; or how many are to, who
  # are then the smallest ids of those there at the first start. Either matters at the
  # first start only, which waits for all of them; it must be the same on all. A proxy
  # with neither has no vote until `lsnproxy voter add ID`. Two voters cannot outvote a
  # partition: while one is gone, nobody may write.
  #voters: []
  #expect: 0
  # How often the coordinator tells that it is there; how long the others wait before
  # they elect another (up to twice as long, by chance), at least 5 heartbeats; and how
  # long a proxy may write without hearing of the coordinator, at least 3 election
  # times and 3 heartbeats. A proxy that is cut off stops writing within lease, and no
  # other server is promoted before. The same on all proxies.
  #heartbeat: 100ms
  #election: 1s
  #lease: 4s

# Who changes the leader, and how: docs/failover.md.
failover:
  # observe: somebody else promotes (Patroni, CloudNativePG, repmgr, a person). The node
  # that accepts writes on the newest timeline is followed; if two do, nobody writes.
  # promote: the coordinator does, when the leader is lost or `lsnproxy switchover` says
  # so. A proxy without a cluster section is its own coordinator.
  #mode: observe
  # How long the leader must not have answered a majority of the voting proxies before it
  # counts as lost. A leader from which a follower has heard within that time is not.
  # Followers that do not answer are waited for as long before one is chosen.
  #timeout: 3s
  # async: the follower that has received most is promoted.
  # sync: only a synchronous standby is, and only if nobody else can hold a commit that
  # it lacks: of the n names in synchronous_standby_names, k of which must have each
  # commit, n-k+1 must answer. The new leader asks for as many.
  #durability: async
  # Nobody is promoted who lacks more of the old leader's log than this, as far as the
  # proxies or any follower have seen it grow. Then a person is needed, or the old leader.
  #max_lost_bytes: 1MB
  # Choose only when every server but the old leader answers. Without it, one that does
  # not answer counts by what it had received when it was seen last.
  #require_all_followers: false
  # How long a switchover may hold writes before the old leader goes on.
  #drain: 10s
  # The login for all this; docs/failover.md tells the rights it needs. "" for that of
  # the section monitor.
  #user: ""
  #password: ""
  #password_file: ""
  # Where the record is kept, in the tables lsnproxy.replication_node, leader_lease and
  # failover_log; "" for monitor.database. record: false for none; `lsnproxy status`
  # shows the latest failovers all the same. With mode observe only if somebody has made
  # the schema lsnproxy there.
  #database: ""
  #record: true
  # Commands that are run, as lists of words, with a JSON object on their standard input:
  # suspect when the leader does not answer, fence when nobody writes to it any more,
  # rejoin for a node that has to be rewound. promote and repoint are run when a server
  # refuses to have that done by SQL, as fence is when a switchover cannot make the old
  # leader read-only, and must end well; each is ended after timeout.
  hooks:
    #suspect: []
    #fence: []
    #promote: []
    #repoint: []
    #rejoin: []
    #timeout: 30s
  # With mode observe: where Patroni's agents answer, each with the server beside it. A
  # server that claims to lead is not followed while its agent denies that it is the
  # primary (GET /primary), and not written to any more once the agent has denied it for
  # timeout. An agent that does not answer changes nothing.
  #   patroni:
  #     - node: 10.0.0.1:5432
  #       url: http://10.0.0.1:8008
  #patroni: []
  # With https: the certificates (PEM) of the authority that vouches for the agents' own;
  # "" for those that this system trusts.
  #patroni_ca_file: ""

# How it is found out that the other end of a connection, a client's or a server's, is gone
# without a word: tcp(7). Where a value is 0 the kernel's own holds.
tcp:
  # Whether an end from which nothing has come for keepidle is asked if it is there, every
  # keepintvl; when keepcnt in a row have not been answered the connection is closed.
  #keepalive: true
  #keepidle: 60s
  #keepintvl: 10s
  #keepcnt: 3
  # For how long what was sent may stay without acknowledgement. Mind that this counts
  # also for an end that is there and does not read: a client that shows its rows page by
  # page, a server that waits for a lock in the middle of a COPY.
  #user_timeout: 0

# How long a statement that needs the leader is held while there is none, before it
# fails with SQLSTATE 57P03. Longer than a failover takes, clients do not notice one
# between their transactions.
#leader_wait: 10s

# A client that has not logged in by then is let go, as by PostgreSQL's
# authentication_timeout.
#login_timeout: 60s

# Most clients at once; one more gets SQLSTATE 53300. 0: as many as there are file
# descriptors, of which the proxy takes all that its hard limit allows.
#max_clients: 0

# Most clients of each database, whoever the user, and of each user, whatever the
# database; one more gets SQLSTATE 53300. 0: no limit.
#max_database_clients: 0
#max_user_clients: 0

# Most statements kept prepared on one server connection; beyond, the one not used
# for longest is closed there. Clients do not notice: it is prepared again when used.
#max_prepared_statements: 200

# Whether servers see each client's address behind the name of its application, as in
# "shop - 10.0.0.7" in pg_stat_activity and in their log. A SET by the client replaces all of it.
#application_name_add_host: false

engine:
  # Event loops that serve clients, each on a processor of its own at most. 0: one
  # per two processors, because the servers' other halves of the conversations need
  # processors too, and a loop works the better the more it has to do.
  #loops: 0
  # By which interface of the kernel the loops hear of clients and servers: epoll, or io_uring,
  # from Linux 6.1 on. Where io_uring is forbidden, as in many containers, the proxy says so
  # and takes epoll. auto is epoll. io_uring is cheaper with many clients, and about the same with
  # few: docs/performance.md.
  #kernel: auto

# The log goes to standard error: a line for each change of a server or of the proxy and
# for each login that is refused, none for a query.
log:
  # debug, info, warn or error.
  #level: info
  # text, or json: an object on each line.
  #format: text
  # A line for each client that has logged in, and for each that leaves, with the reason.
  #connections: false
  #disconnections: false
  # That clients get errors for want of a server or of room: no free connection in time, too
  # many clients, no leader. Of errors alike the first is told, then their number each minute.
  #pooler_errors: true
  # A line each minute: how many clients there are, and what was done in it, in all databases.
  #stats: false

# How long, after an interrupt or SIGTERM, clients may finish their transactions.
# They are let go between two, with SQLSTATE 57P01: first those who are idle, and
# everybody when half of the time is over. A second signal ends the wait.
#shutdown_grace: 10s

test:
  # Breaks every promise: reads go to any usable follower, whatever it has applied.
  # It is here to show that the consistency checker would notice.
  #ignore_positions: false
