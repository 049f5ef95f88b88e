module github.com/lsnproxy/lsnproxy/route/oracle

go 1.27.0

require (
	github.com/lsnproxy/lsnproxy v0.0.0-00010101000000-000000000000
	github.com/pganalyze/pg_query_go/v6 v6.2.5
)

require google.golang.org/protobuf v1.36.12 // indirect

replace github.com/lsnproxy/lsnproxy => ../..
