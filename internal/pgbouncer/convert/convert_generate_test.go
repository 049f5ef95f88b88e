package convert

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// bouncerGenerator makes PgBouncer configurations for the roles and databases of bouncerFixture.
type bouncerGenerator struct {
	*rand.Rand
	fixture *bouncerFixture
}

func (g bouncerGenerator) pick(choices ...string) string { return choices[g.IntN(len(choices))] }

// sometimes returns text with probability 1/n, and otherwise "".
func (g bouncerGenerator) sometimes(n int, text string) string {
	if g.IntN(n) > 0 {
		return ""
	}
	return text
}

func (g bouncerGenerator) anyCase(word string) string { return g.pick(word, strings.ToUpper(word)) }

// generate returns the files of one configuration, by name. authType "" leaves the setting out.
func (g bouncerGenerator) generate(authType, dir, port string) map[string]string {
	looksUp := authType != "any" && g.IntN(3) == 0
	if (authType == "trust" || authType == "cert") && g.IntN(4) > 0 {
		looksUp = false // convert refuses this combination
	}
	globalLookup := looksUp && g.IntN(2) == 0

	var ini strings.Builder
	ini.WriteString("[databases]\n")
	for i, name := range []string{"shop", "alias", "shop_ro", "*"} {
		if i > 0 && g.IntN(2) == 0 {
			continue
		}
		server, dbname := g.fixture.leader, g.sometimes(4, " dbname=payroll")
		switch name {
		case "shop_ro":
			server, dbname = g.fixture.follower, " dbname=shop"
		case "alias":
			dbname = " dbname = '" + g.pick("shop", "payroll") + "'"
		}
		host, serverPort, _ := strings.Cut(server, ":")
		fmt.Fprintf(&ini, "%s = host=%s port=%s%s", name, host, serverPort, dbname)
		if authType == "any" || g.IntN(3) == 0 {
			ini.WriteString(g.pick(" user=owner password=owner-pw", " user=trusted", " user=legacy password="+g.fixture.secrets["legacy"]))
		}
		if looksUp && !globalLookup {
			ini.WriteString(g.sometimes(2, " auth_user=asker"))
		}
		ini.WriteString(g.sometimes(4, " pool_mode="+g.anyCase("transaction")) + g.sometimes(40, " connect_query='SET ROLE trusted'") + "\n")
	}
	fmt.Fprintf(&ini, "[pgbouncer]\nserver_login_retry = 0\nlisten_port = %s\nunix_socket_dir = %s\nauth_file = %[2]s/userlist.txt\n", port, dir)
	ini.WriteString("listen_addr = " + g.pick("127.0.0.1", "127.0.0.1", "127.0.0.1", "127.0.0.1", "") + "\n")
	ini.WriteString(g.sometimes(2, "admin_users = "+g.pick("app", "app, ghost", "legacy app")+"\n") + g.sometimes(2, "stats_users = trusted,ghost\n"))
	ini.WriteString("%include " + dir + "/auth.ini\n" + g.sometimes(4, "[users]\napp = pool_mode=session\n"))

	var settings strings.Builder
	if authType != "" {
		fmt.Fprintf(&settings, "auth_type = %s\nauth_hba_file = %s/hba.conf\n", g.anyCase(authType), dir)
	}
	if globalLookup {
		settings.WriteString("auth_user = asker\n")
	}
	settings.WriteString(g.pick("", "", "auth_query = SELECT usename, passwd FROM pg_shadow WHERE usename = $1 AND NOT usesuper\n", "auth_query = SELECT * FROM find_user($1)\n"))
	mode := g.pick("", "disable", "allow", "prefer", "require", "verify-ca", "verify-full")
	if authType == "cert" {
		mode = "verify-full"
	}
	if mode != "" {
		settings.WriteString("client_tls_sslmode = " + g.anyCase(mode) + "\n")
	}
	fmt.Fprintf(&settings, "client_tls_cert_file = %s/proxy.crt\nclient_tls_key_file = %[1]s/proxy.key\nclient_tls_ca_file = %[1]s/ca.crt\n", g.fixture.dir)
	// This CA has not signed the servers' certificates.
	settings.WriteString(g.sometimes(3, "server_tls_sslmode = "+g.anyCase(g.pick("prefer", "require"))+"\nserver_tls_ca_file = "+g.fixture.dir+"/ca.crt\n"))

	return map[string]string{
		"pgbouncer.ini": ini.String(), "auth.ini": settings.String(), "names": "app\nlegacy, ghost\n",
		"userlist.txt": g.userlist(authType), "hba.conf": g.hba(looksUp),
	}
}

func (g bouncerGenerator) userlist(authType string) string {
	entry := func(user string, passwords ...string) string {
		return fmt.Sprintf("%q %q\n", user, g.pick(passwords...))
	}
	secrets := g.fixture.secrets
	app := entry("app", "app-pw")
	if authType == "" || authType == "md5" || authType == "scram-sha-256" { // only these give PgBouncer the SCRAM keys
		app = entry("app", "app-pw", secrets["app"])
	}
	return entry("asker", "asker-pw") + app + g.sometimes(3, "; a comment\n") + g.sometimes(30, "# not a comment\n") +
		g.sometimes(2, entry("legacy", "legacy-pw", secrets["legacy"])) +
		g.sometimes(2, entry("trusted", "trusted-pw", "")) +
		g.sometimes(2, entry("ghost", "ghost-pw", md5Secret("ghost")))
}

func (g bouncerGenerator) hba(looksUp bool) string {
	var b strings.Builder
	for range 3 + g.IntN(5) {
		kind, address := g.pick("local", "host", "host", "hostssl", "hostnossl"), ""
		if kind != "local" {
			address = g.pick("127.0.0.1/32", "0.0.0.0/0", "127.0.0.0 255.0.0.0", "127.0.0.1/8", "10.0.0.0/8", "localhost", "samehost")
		}
		method := g.pick("md5", "scram-sha-256", "reject", "ident", "md5 clientcert=verify-ca")
		if !looksUp {
			method = g.pick(method, method, "trust", "password", "cert", "peer")
		}
		fmt.Fprintln(&b, kind, g.pick("all", "all", "shop", "alias,pgbouncer", `"shop_ro" , payroll`, "sameuser", "samerole", "replication"),
			g.pick("all", "all", "app", "trusted,legacy", "+app", "@names"), address, method, g.sometimes(4, "# comment"))
	}
	return b.String() + g.sometimes(2, "host all all 127.0.0.0/8 md5\n")
}
