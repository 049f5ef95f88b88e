package login

import (
	osuser "os/user"
	"strconv"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// authenticatePeer asks the kernel which operating system user is at the other end of the Unix
// socket, and checks that this user may log in as the role ("Peer Authentication" in the PostgreSQL
// manual).
func (at *Attempt) authenticatePeer(o *Options, required auth.Requirement) error {
	refused := func(reason string) error { return authenticationError(at, auth.Peer, reason) }
	if at.ip.IsValid() {
		return refused("the client did not connect through a Unix socket")
	}
	uid, err := at.client.Conn.PeerUser()
	if err != nil {
		return refused(err.Error())
	}
	var systemUser *osuser.User
	at.client.Task.Offload(func() { systemUser, err = osuser.LookupId(strconv.FormatUint(uint64(uid), 10)) })
	if err != nil {
		return refused(err.Error())
	}
	if ok, err := at.isExternalNameMappedToUser(o, required, systemUser.Username, o.SystemUsers); ok || err != nil {
		return err
	}
	return refused("the client's system user is " + systemUser.Username)
}
