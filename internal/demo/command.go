package demo

import (
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/lsnproxy/lsnproxy/internal/child"
)

// runCommand runs the user's command and forwards signals to it.
func runCommand(command, environment []string, signals <-chan os.Signal) error {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = environment
	// Kill the command if this process dies, because the servers stop then. Pdeathsig fires when
	// the starting thread exits, but the Go runtime keeps its threads.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return child.Run(cmd, signals)
}

// commandEnv returns the environment of the user's command: this process's, plus the addresses of
// the proxies and servers.
func (d *demo) commandEnv(sessionEnv []string) []string {
	clients, httpAddr := d.proxyAddresses()
	host, port, _ := net.SplitHostPort(clients[0]) // always a valid address
	var ports []string
	for _, address := range clients {
		_, p, _ := net.SplitHostPort(address)
		ports = append(ports, p)
	}
	var followers []string
	for _, n := range d.cluster.Followers() {
		followers = append(followers, n.URL("postgres"))
	}
	return slices.Concat(os.Environ(), sessionEnv, d.clientAuthEnv(), []string{
		"PGHOST=" + host, "PGPORT=" + port, "PGUSER=" + d.clientUser(), "PGDATABASE=postgres",
		"LSNPROXY_HTTP=" + httpAddr, "LSNPROXY_PORTS=" + strings.Join(ports, " "),
		"LSNPROXY_LEADER=" + d.cluster.Leader().URL("postgres"),
		"LSNPROXY_FOLLOWERS=" + strings.Join(followers, " "),
	})
}

// dialHostPort returns the host and port at which a listener can be reached. A wildcard address
// becomes 127.0.0.1.
func dialHostPort(listening net.Addr) (host, port string) {
	a := listening.(*net.TCPAddr)
	if a.IP.IsUnspecified() {
		return "127.0.0.1", strconv.Itoa(a.Port)
	}
	return a.IP.String(), strconv.Itoa(a.Port)
}
