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

// runCommand is attend for a command that needs servers of ours.
func runCommand(command, environment []string, signals <-chan os.Signal) error {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = environment
	// If we are killed the command must not go on without its servers. The signal
	// comes when the thread that started it ends; the runtime keeps its threads.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return child.Run(cmd, signals)
}

// commandEnv is the command's: ours, with the proxy and the servers in it.
func (d *demo) commandEnv(sessionEnv []string) []string {
	clients, httpAddr := d.proxyAddresses()
	host, port, _ := net.SplitHostPort(clients[0]) // written by ourselves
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

// dialHostPort is where to connect to reach a listening address: its own host,
// unless it listens everywhere.
func dialHostPort(listening net.Addr) (host, port string) {
	a := listening.(*net.TCPAddr)
	if a.IP.IsUnspecified() {
		return "127.0.0.1", strconv.Itoa(a.Port)
	}
	return a.IP.String(), strconv.Itoa(a.Port)
}
