package lagwatch

import "github.com/lsnproxy/lsnproxy/lsn"

// Want says that a read could have used a follower that has replayed p. It does not block.
func (w *Watcher) Want(lsn.Position) {}
