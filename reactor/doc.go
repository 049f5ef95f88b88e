//go:build linux

// Package reactor runs tasks on event loops over epoll. It knows nothing about
// PostgreSQL.
//
// A Loop is one goroutine that owns a set of connections and the tasks that
// use them. One iteration of a loop is called a turn. A Task is sequential code
// on a coroutine: instead of blocking it parks, and its loop resumes it when
// the event that it waits for occurs. A Conn is a net.Conn whose Read and Write
// park the calling task, so crypto/tls runs on it unchanged. This also gives
// back-pressure: a task that cannot write does not read.
//
// # Life cycle
//
// New starts an Engine and its loops. Connections come from Engine.Admit or
// Loop.Adopt, and move between loops with Conn.Detach and Loop.Attach. An idle
// connection needs neither a task nor a buffer: Conn.OnReady registers the
// Runner to start when data arrives. Engine.Close closes the attached
// connections and waits for all tasks.
//
// # Invariants
//
//   - A loop's connections, tasks and buffers are used only on that loop, in a
//     task or in a posted function. Other goroutines reach a loop through
//     Loop.Post, Loop.Call and Waker.Wake.
//   - Code on a loop must not block. Slow work goes through Task.Offload.
//   - At most one task waits to read a connection, and one to write it.
//   - Data that a write has accepted is sent in order, even if the connection
//     then moves to another loop, or is closed while it is attached. With TLS,
//     Close drops the end of a record that TryWrite has left buffered.
//   - A panic ends only the task or posted function in which it occurs.
//
// # Files
//
//   - reactor.go: Engine, options and statistics
//   - loop.go, task.go, timers.go, buffer.go: the loop, its tasks, their
//     deadlines and the buffer pool
//   - conn.go, attach.go, socket.go, keepalive.go, peer.go, transfer.go:
//     connections and socket calls
//   - accept.go, listener.go: listening sockets
//   - tls.go: TLS on a loop
//   - poller.go, alarm.go: the loop's interface to the kernel, and its timer
//   - epoll.go, epoll_write.go, aio.go: epoll, with writes batched by io_submit
//   - scheduler.go: cooperation with the Go scheduler
//   - sched_batch.go: switching a busy loop's thread to SCHED_BATCH
//
// scheduler.go and tls.go depend on unexported parts of Go. Their comments say
// what to check at a Go upgrade.
package reactor
