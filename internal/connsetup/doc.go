// Package connsetup has the round trips that make a session's server connection ready for a batch, or find out what a batch has
// left there. They cannot be sent together with the batch, because what follows depends on their result.
package connsetup
