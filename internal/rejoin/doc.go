// Package rejoin turns a former leader, or a follower that has diverged or fallen too far behind,
// into a follower of the current leader. It runs PostgreSQL's programs on the server's own host.
//
// A rejoin has four stages:
//
//  1. Find the server's configuration, check the leader, and reserve WAL there with a slot.
//  2. Stop the server and compare its WAL with the leader's. If it has diverged, keep that WAL and
//     run pg_rewind, or take a base backup if a rewind is not possible.
//  3. Write primary_conninfo, primary_slot_name and standby.signal.
//  4. In [Rejoin.Follow], start the server and wait until it streams.
//
// # Invariants
//
//   - Checks that do not need a stopped server run before it is stopped.
//   - The server keeps its local files, such as its configuration and certificates.
//   - A replaced data directory that may hold unique data is kept, subject to [Rejoin.Keep].
//   - WAL with commits that the leader lacks is on disk elsewhere before a rewind begins.
//   - Wherever a rejoin is killed, the server starts as a consistent follower or not at all.
//   - Nothing waits for a synchronous commit, or for a leader that has stopped answering.
//   - The next run detects an interrupted rewind and takes a base backup.
//
// # Files
//
//	rejoin.go       options and the sequence of stages
//	clone.go        a follower from an empty directory
//	check.go        testing in advance whether a rejoin would work
//	lock.go         one process at a time; recognizing a rejoin's own files
//	server.go       finding the local server
//	config_file.go  finding its configuration
//	options.go      the command line of its last start
//	settings.go     reading its settings
//	program.go      running PostgreSQL's programs
//	environment.go  the server's environment variables
//	shell.go        the variables that a shell command needs
//	process.go      the server's process and its lock files
//	hidden_server.go  noticing a server in another container
//	leader.go       checks on the leader
//	conninfo.go     the connection strings for the leader
//	login.go        the choice of the server's primary_conninfo
//	watch.go        noticing that the leader is lost
//	divergence.go   finding where the server's WAL parts from the leader's; choosing what to do
//	compare.go      checking that both have the same WAL before that point
//	discard.go      asking whether the diverged commits may be discarded
//	keep.go         keeping the diverged WAL
//	archive.go      WAL that a former leader has not archived
//	archive_check.go    another server's WAL in the archive
//	archive_keep.go     copying or moving a file to DATA.unarchived
//	archive_status.go   PostgreSQL's marks on archived and waiting files
//	archive_command.go  running archive_command and restore_command
//	backlog.go      copies of that WAL, for a former leader that runs before its rejoin
//	leftovers.go    a former leader's logical slots
//	rewind.go       pg_rewind
//	orphans.go      files that a crash has left without WAL
//	hints.go        hint bits that a rewind would keep
//	skipped_wal.go  a former leader that follows without having replayed its own WAL
//	database_copy.go  WAL that would damage a rewound server or a base backup
//	truncate.go     removing WAL that was not replayed
//	guard.go        crash recovery; keeping a half-changed server from starting
//	slot.go         the replication slot on the leader
//	backup.go       pg_basebackup
//	backup_links.go  the symbolic links that it omits
//	directories.go  where a copy goes
//	old_data.go     keeping and removing old data directories
//	links.go        tablespace and WAL directories, and whose data they hold
//	other_servers.go  running servers that use the same directories
//	mounts.go       volumes inside the data directory
//	volumes.go      a tablespace or WAL directory that is empty
//	unshared.go     directories that differ for the server and for this process
//	space.go        disk space for a base backup
//	files.go        local files and postgresql.auto.conf
//	copy.go         copying a file so that it survives a power cut
//	targets.go      recovery targets that a restore has left
//	wal.go          WAL segment files
//	walreader.go    WAL records
//	timeline.go     timeline histories
//	control.go      the control file
//	start_check.go  checking the WAL of a server that starts without a rejoin
//	start.go        starting the server and waiting for it to stream
package rejoin
