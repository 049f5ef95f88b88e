package convert

import (
	"cmp"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/pgbouncer"
)

// bouncerSocketDir is PgBouncer's default unix_socket_dir.
const bouncerSocketDir = "/tmp"

// convertServers sets the key nodes and decides which database entries are read-only. lsnproxy
// sends the writes of every database to the leader. pgbouncer.ini does not say whether two servers
// belong to one cluster or which is the primary, so with several servers the user has to state
// that.
func (c *conversion) convertServers() {
	var leader []string
	for _, address := range c.options.Leader {
		if err := config.CheckAddress(config.NormalizeNode(address), 1); err != nil {
			c.addRefusal("--leader", err.Error())
		}
		leader = append(leader, config.NormalizeNode(address))
	}
	isLeader := func(node string) bool { return slices.Contains(leader, node) }
	var nodes []string
	c.readOnly = make(map[string]bool)
	for _, d := range c.from.Databases {
		servers := c.serversOf(d)
		c.readOnly[d.Name] = len(leader) > 0 && !slices.ContainsFunc(servers, isLeader)
		if c.readOnly[d.Name] {
			c.addNote("database "+d.Name, "it does not point at the leader, so it is read-only")
		}
		for _, node := range servers {
			if !isLeader(node) && !slices.Contains(nodes, node) {
				nodes = append(nodes, node)
			}
		}
	}
	switch {
	case len(c.from.Databases) == 0:
		c.addRefusal("[databases]", "there is no entry, so the file names no server")
	case len(leader) > 0:
		nodes = slices.Insert(nodes, 0, leader[0])
	case len(nodes) > 1:
		c.addRefusal("the entries point at several servers ("+strings.Join(nodes, ", ")+")",
			"lsnproxy serves one cluster and sends all writes to its leader. If these are a primary and its replicas, name the primary with "+
				"--leader HOST:PORT, and the entries for replicas become read-only. Otherwise convert one file for each cluster")
	default:
		c.addNote("nodes", "add the followers to send reads to them. If this server is itself a replica, convert with --leader instead, which keeps the databases read-only")
	}
	c.setOutputKey("nodes", nodes)
}

// serversOf returns the addresses of an entry's servers.
func (c *conversion) serversOf(d pgbouncer.Entry) (nodes []string) {
	hosts := d.Parameters["host"]
	if hosts == "" { // PgBouncer looks for the server's socket next to its own
		var isSet bool
		if hosts, isSet = c.from.Settings["unix_socket_dir"]; !isSet {
			hosts = bouncerSocketDir
		}
	}
	for host := range strings.SplitSeq(hosts, ",") {
		node := net.JoinHostPort(strings.Trim(host, " []"), cmp.Or(d.Parameters["port"], config.DefaultServerPort))
		if err := config.CheckAddress(node, 1); err != nil {
			c.addRefusal("database "+d.Name, err.Error())
			continue
		}
		nodes = append(nodes, config.NormalizeNode(node))
	}
	return nodes
}

// convertListeners sets listen and unix_socket. Where lsnproxy accepts connections that PgBouncer
// did not, a rule rejects them.
func (c *conversion) convertListeners() {
	port := config.DefaultClientPort
	if value, isSet := c.consumeSetting("listen_port"); isSet {
		n, err := config.ParsePgBouncerInt(pgbouncer.Unquote(value))
		if err != nil || n < 1 || n > 65535 {
			c.addRefusal("listen_port = "+value, "want a number from 1 to 65535")
		}
		port = strconv.Itoa(n)
	}
	reject := func(networks ...string) {
		c.rules = append(c.rules, map[string]any{"addresses": networks, "method": "reject"})
	}
	value, _ := c.consumeSetting("listen_addr")
	hosts, host := splitList(pgbouncer.Unquote(value)), ""
	allIPv4, allIPv6 := slices.Contains(hosts, "0.0.0.0"), slices.Contains(hosts, "::")
	switch {
	case len(hosts) == 0:
		host = "127.0.0.1"
		reject("0.0.0.0/0", "::/0")
		c.addNote("listen_addr", "it is empty, so a rule rejects all TCP clients. If systemd passed sockets to PgBouncer, set listen_addr and convert again")
	case slices.Contains(hosts, "*"), allIPv4 && allIPv6:
	case len(hosts) > 1:
		host = hosts[0]
		c.addRefusal("listen_addr = "+value, "lsnproxy listens on one address or on all; choose one address or *")
	case allIPv4: // Go opens a dual-stack socket for either wildcard address
		host = hosts[0]
		reject("::/0")
	case allIPv6:
		host = hosts[0]
		reject("0.0.0.0/0")
	default:
		if host = hosts[0]; !config.IsHost(host) {
			c.addRefusal("listen_addr = "+value, "want a host name, an IP address or *")
		} else if net.ParseIP(host) == nil {
			c.addNote("listen_addr = "+value, "lsnproxy listens on one address of this name only, IPv4 if there is one")
		}
	}
	c.setOutputKey("listen", net.JoinHostPort(host, port))
	c.setOutputKey("http_token_required", true) // otherwise every local user could pause the proxy
	c.addNote("http", "lsnproxy also serves metrics and status on 127.0.0.1:9432, without authentication; commands there are refused until http_token is set")

	dir, group := c.consumeTextSetting("unix_socket_dir", bouncerSocketDir), c.consumeTextSetting("unix_socket_group", "")
	if dir == "" {
		return
	}
	if !filepath.IsAbs(dir) {
		c.addRefusal("unix_socket_dir = "+dir, "want an absolute path; lsnproxy does not support abstract sockets")
	}
	c.setOutputKey("unix_socket.dir", dir)
	c.setOutputText("unix_socket.group", group)
	c.addNote("console", "the user pgbouncer cannot log in over the Unix socket without authentication; use one of console.users")
}

// setOutputText sets a key unless the text is empty.
func (c *conversion) setOutputText(path, text string) {
	if text != "" {
		c.setOutputKey(path, text)
	}
}

func (c *conversion) convertClientTLS() {
	mode := c.consumeKeywordSetting("client_tls_sslmode", "disable", "allow", "prefer", "require", "verify-ca", "verify-full")
	cert, key, ca := c.consumePathSetting("client_tls_cert_file"), c.consumePathSetting("client_tls_key_file"), c.consumePathSetting("client_tls_ca_file")
	c.checkTLSVersions("client_tls_protocols", mode != "disable")
	switch mode {
	case "disable":
		c.setOutputKey("tls.mode", "off")
		return
	case "allow", "prefer":
		c.setOutputKey("tls.mode", "auto")
	default:
		c.setOutputKey("tls.mode", "require")
	}
	if cert == "" || key == "" {
		c.addRefusal("client_tls_sslmode = "+mode, "it needs client_tls_cert_file and client_tls_key_file")
	}
	c.setOutputText("tls.cert_file", cert)
	c.setOutputText("tls.key_file", key)
	c.setOutputText("tls.client_ca_file", ca)
	if strings.HasPrefix(mode, "verify-") {
		if ca == "" {
			c.addRefusal("client_tls_sslmode = "+mode, "it needs client_tls_ca_file")
		}
		c.setOutputKey("tls.clientcert", "verify-ca") // PgBouncer does not compare the name, even with verify-full
	}
}

func (c *conversion) convertServerTLS() {
	mode := c.consumeKeywordSetting("server_tls_sslmode", "prefer", "disable", "allow", "require", "verify-ca", "verify-full")
	cert, key, ca := c.consumePathSetting("server_tls_cert_file"), c.consumePathSetting("server_tls_key_file"), c.consumePathSetting("server_tls_ca_file")
	c.checkTLSVersions("server_tls_protocols", mode != "disable")
	switch mode {
	case "disable":
		c.setOutputKey("servers.tls", "off")
		return
	case "allow", "prefer":
	default:
		c.setOutputKey("servers.tls", mode)
	}
	if strings.HasPrefix(mode, "verify-") {
		c.setOutputText("servers.ca_file", ca)
	} else if ca != "" { // lsnproxy would verify the certificate if it had the file
		c.addNote("server_tls_ca_file", "it is left out, because PgBouncer does not verify the servers with server_tls_sslmode = "+mode)
	}
	c.setOutputText("servers.cert_file", cert)
	c.setOutputText("servers.key_file", key)
}

// checkTLSVersions refuses a list of protocols other than the one that lsnproxy supports.
func (c *conversion) checkTLSVersions(key string, usesTLS bool) {
	value, _ := c.consumeSetting(key)
	versions := splitList(strings.ReplaceAll(strings.ToLower(pgbouncer.Unquote(value)), ":", ","))
	slices.Sort(versions)
	switch list := strings.Join(versions, ","); {
	case !usesTLS, list == "", list == "secure", list == "default", list == "tlsv1.2,tlsv1.3":
	case list == "tlsv1.2":
		c.addNote(key+" = "+value, "lsnproxy also uses TLS 1.3")
	default:
		c.addRefusal(key+" = "+value, "lsnproxy always accepts TLS 1.2 and 1.3 and no other version; remove the setting to accept that")
	}
}
