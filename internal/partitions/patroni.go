package main

import (
	"fmt"
	"net/http"
	"time"
)

const (
	patroniPort     = 8008
	etcdClientPort  = 2379
	etcdPeerPort    = 2380
	patroniLoopWait = 2 * time.Second
)

// startPatroni starts etcd and Patroni on each host, with the first leader on the first host.
func (l *lab) startPatroni() {
	peerURL := func(h *host) string { return "http://" + h.address(etcdPeerPort) }
	for _, h := range l.hosts {
		clientURL := "http://" + h.address(etcdClientPort)
		h.addService("etcd", l.owner, "etcd", "--name", h.serverName(), "--data-dir", h.path("etcd"),
			"--listen-peer-urls", peerURL(h), "--initial-advertise-peer-urls", peerURL(h),
			"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
			"--initial-cluster", l.joinHosts(func(o *host) string { return o.serverName() + "=" + peerURL(o) })).start()
	}
	l.placeEtcdLeader()
	for _, h := range l.hosts {
		l.writeFile(h.path("patroni.yaml"), l.patroniConfig(h), 0o600)
		h.addService("patroni", l.owner, "patroni", h.path("patroni.yaml")).start()
		if h == l.h1 {
			l.mustReach("Patroni has a leader", func() bool { return h.patroniConfirms("primary") })
			h.mustQuery(schema)
		}
	}
	l.mustReach("Patroni has two followers", func() bool { return l.h2.patroniConfirms("replica") && l.h3.patroniConfirms("replica") })
	l.awaitPatroniSyncStandby()
}

// awaitPatroniSyncStandby waits until Patroni could fail over in synchronous mode.
func (l *lab) awaitPatroniSyncStandby() {
	if l.System != systemLsnproxy && l.Durability == "sync" {
		l.mustReach("Patroni has a synchronous standby", func() bool {
			return l.h1.patroniConfirms("sync") || l.h2.patroniConfirms("sync") || l.h3.patroniConfirms("sync")
		})
	}
}

func (h *host) patroniConfirms(role string) bool {
	return callHTTP(http.MethodGet, h.address(patroniPort)+"/"+role, "", "", nil) == nil
}

// placeEtcdLeader moves etcd's leader to where the scene wants the coordinator. Both are elected
// with Raft, and a failover has to wait for a new election if they fail.
func (l *lab) placeEtcdLeader() {
	target := l.h2
	if l.scene.coordinator == withLeader {
		target = l.h1
	}
	l.mustReach("etcd's leader is on "+target.String(), func() bool {
		var status struct {
			Header struct {
				MemberID string `json:"member_id"`
			}
			Leader string
		}
		if callHTTP(http.MethodPost, target.address(etcdClientPort)+"/v3/maintenance/status", "", "{}", &status) != nil || status.Leader == "" {
			return false
		}
		if status.Leader == status.Header.MemberID {
			return true
		}
		for _, h := range target.others() { // only the leader accepts the request
			_ = callHTTP(http.MethodPost, h.address(etcdClientPort)+"/v3/maintenance/transfer-leadership", "", `{"targetID":"`+status.Header.MemberID+`"}`, nil)
		}
		return false
	})
}

func (l *lab) patroniConfig(h *host) string {
	return fmt.Sprintf(`scope: lab
name: %s
restapi: {listen: "%s", connect_address: "%[2]s"}
etcd3: {hosts: [%s]}
watchdog: {mode: "off"}
bootstrap:
  dcs:
    ttl: 10
    loop_wait: %.0f
    retry_timeout: 4
    synchronous_mode: %t
    postgresql: {use_pg_rewind: true, parameters: {wal_keep_size: 1GB}}
  initdb: [no-sync, no-locale, {encoding: UTF8}, {wal-segsize: "1"}]
postgresql:
  listen: "%s"
  connect_address: "%[6]s"
  data_dir: %[7]s/data
  pgpass: %[7]s/pgpass
  bin_dir: %s
  use_unix_socket: true
  basebackup: {checkpoint: fast}
  authentication:
    superuser: {username: postgres, password: %s}
    replication: {username: replicator, password: %[9]s}
  parameters: {unix_socket_directories: %[7]s, shared_buffers: 16MB, dynamic_shared_memory_type: mmap}
  pg_hba:
    - local all all trust
    - local replication all trust
    - host all all samenet scram-sha-256
    - host replication all samenet scram-sha-256
`, h.serverName(), h.address(patroniPort), l.joinAddresses(etcdClientPort), patroniLoopWait.Seconds(), l.Durability == "sync",
		h.address(serverPort), h.path(), l.PGBin, password)
}

// startHAProxy starts HAProxy on each host. It sends all clients to the leader, and checks the
// servers every second.
func (l *lab) startHAProxy() {
	for _, h := range l.hosts {
		config := fmt.Sprintf(`global
  maxconn 200
  nbthread 1
defaults
  mode tcp
  retries 2
  timeout client 30m
  timeout server 30m
  timeout connect 1s
  timeout check 1s
listen leader
  bind %s
  option httpchk GET /primary
  http-check expect status 200
  default-server inter 1s fall 2 rise 1 on-marked-down shutdown-sessions
`, h.address(clientPort))
		for _, o := range l.hosts {
			config += fmt.Sprintf("  server %s %s check port %d\n", o.serverName(), o.address(serverPort), patroniPort)
		}
		l.writeFile(h.path("haproxy.cfg"), config, 0o600)
		h.addService("haproxy", nil, "haproxy", "-db", "-f", h.path("haproxy.cfg")).start()
	}
}
