package login

import (
	osuser "os/user"
	"strconv"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// proveByPeer takes the kernel's word on which system user is at the other end of a Unix socket
// ("Peer Authentication" in the manual).
func (c *Attempt) proveByPeer(o *Options, required auth.Requirement) error {
	refused := func(why string) error { return authenticationFailed(c, auth.Peer, why) }
	if c.from.IsValid() {
		return refused("it has not come by a Unix socket")
	}
	uid, err := c.client.Conn.PeerUser()
	if err != nil {
		return refused(err.Error())
	}
	var who *osuser.User
	c.client.Task.Offload(func() { who, err = osuser.LookupId(strconv.FormatUint(uint64(uid), 10)) })
	if err != nil {
		return refused(err.Error())
	}
	if ok, err := c.mapsToUser(o, required, who.Username, o.SystemUsers); ok || err != nil {
		return err
	}
	return refused("its system user is " + who.Username)
}
