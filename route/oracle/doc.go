// Package oracle tests package route against PostgreSQL's own parser, which pg_query_go includes as
// C code. It is a separate module so that the proxy needs neither cgo nor that parser: pg_query_go
// crashes on deeply nested text, and must never parse input from a client.
//
// Run it with: go test ./...
//
// To add PostgreSQL's regression tests to the corpus, run ./corpus.sh DIR and then go test ./...
// -corpus DIR
package oracle
