package servers

import "regexp"

// LoginAdvice says what to do when a server refuses the monitoring role's login.
const LoginAdvice = "check monitor.user and monitor.password, or run lsnproxy check"

var sqlstateInText = regexp.MustCompile(`\(SQLSTATE (\w{5})\)`)

// tlsRefusalInText matches the TLS errors that need a response from the server, unlike a handshake that times out.
var tlsRefusalInText = regexp.MustCompile(`x509: |remote error: tls: |server's certificate is for|server does not support SSL`)

// NewerTimelineAdvice follows the address of a server that is ahead of the last leader's timeline, while there is no leader.
const NewerTimelineAdvice = " has a newer timeline, so promote no server of an older one: make every node reachable, and if that does not help, stop the servers of the wrong timeline; a single proxy can then need a restart"

// The forecast of mode observe for a server that someone has promoted beside the leader.
const (
	RivalWarning = "it has been promoted already, so clients would move to it, and the commits that it lacks would be lost"
	RivalAdvice  = "stop it, unless it is to be the leader"
)

// AdviceForHealthCheckError returns what to do about a failed health check if its error text shows that
// the server is running. It returns "" if the server did not respond, or is starting or stopping.
func AdviceForHealthCheckError(errorText string) string {
	switch m := sqlstateInText.FindStringSubmatch(errorText); {
	case m == nil && tlsRefusalInText.MatchString(errorText):
		return "the server is running, but TLS fails: correct its certificate or the section servers, and reload"
	case m == nil || m[1][:3] == "57P":
		return ""
	case m[1][:2] == "28": // SQLSTATE class 28: invalid authorization
		return "the server is running but refuses the login: " + LoginAdvice
	}
	return "the server is running but returns an error: run lsnproxy check"
}
