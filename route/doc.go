// Package route classifies SQL statements, to decide whether they may run on a follower and which
// session state they leave on a server connection.
//
// [Classify] reads one query string as PostgreSQL's scanner and grammar would, and returns a
// [Class]. The effects of the functions, relations, operators and types that a statement names come
// from a [Catalog], which is built from the result of [CatalogQuery]. Package internal/placement
// then chooses the follower for a read.
//
// The classification is conservative: a statement is a [Read] only if it provably writes nothing and
// means the same on a follower. Anything unknown or unparsable is a [Write]. The package does no
// I/O, reads no clock and starts no goroutine.
//
// # Files
//
//   - class.go, join.go, footprint.go, settings.go: the Class and its parts.
//   - classify.go, command.go: the entry point and the commands.
//   - walk.go, clause.go, lookup.go: the walk through a query, and the lookup of its names.
//   - budget.go: the limits on the analysis of one text.
//   - cache.go: the cache of classes.
//   - encoding.go: texts in encodings whose multibyte characters contain ASCII bytes.
//   - fingerprint.go: statements without their literals, and their fingerprints.
//   - cause.go: the explanation of why a statement is not a read, with its remedy.
//   - catalog*.go, catalog*.sql, tables.go: the Catalog and the queries that load it.
//   - scope.go: pins that apply only to the roles that can use a schema.
//   - effect.go, reviewed.txt: the effects of built-in functions.
//   - body*.go: the analysis of function sources and DO blocks.
//   - analyzed.go, control.go, cursor.go, explain.go, comments.go, first.go: small parsers for single commands.
//   - start_time.go: statements that use the transaction's start time.
//   - longtext.go: statements that are too long to classify.
//
// The lexer is in internal/lex. The nested module oracle tests the package against PostgreSQL's parser.
package route
