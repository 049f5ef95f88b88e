package session

import (
	osuser "os/user"
	"strconv"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// proveByPeer takes the kernel's word on which system user is at the other end of a Unix socket
// ("Peer Authentication" in the manual).
func (s *session) proveByPeer(o *Auth, c *claim, required auth.Requirement) error {
	refused := func(why string) error { return authenticationFailed(c, auth.Peer, why) }
	if c.from.IsValid() {
		return refused("it has not come by a Unix socket")
	}
	uid, err := s.client.PeerUser()
	if err != nil {
		return refused(err.Error())
	}
	var who *osuser.User
	s.task.Offload(func() { who, err = osuser.LookupId(strconv.FormatUint(uint64(uid), 10)) })
	if err != nil {
		return refused(err.Error())
	}
	if ok, err := s.mapsToUser(o, c, required, who.Username, o.SystemUsers); ok || err != nil {
		return err
	}
	return refused("its system user is " + who.Username)
}
