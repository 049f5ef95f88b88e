// Package cursor buffers the rows of holdable cursors in the proxy.
//
// PostgreSQL computes all rows of a cursor that is declared WITH HOLD outside a transaction before
// it responds. Django declares one for each QuerySet.iterator(). If the query is a read and its
// result is small, the proxy runs it like any read, buffers the rows, and responds to FETCH and
// CLOSE itself. Such a cursor needs no connection, and survives the loss of the follower.
//
// Reads cannot access a cursor, so they run as usual. Before any other batch, the cursor is
// declared on the leader over the buffered rows and moved to its position. From then on it is an
// ordinary cursor, which pins the session. So a buffered cursor never exists in a transaction.
package cursor
