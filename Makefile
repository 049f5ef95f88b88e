# make build     build bin/lsnproxy, a static binary
# make install   install the program, manual pages, completions, systemd unit, configuration and
#                system user; takes PREFIX (/usr/local) and DESTDIR (which skips the user)
# make packages  build bin/*.deb and bin/*.rpm
# make image     build the container image lsnproxy
# make clean     remove bin
# make demo      start a local cluster with the proxy in front of it; takes ARGS
# make test      run the tests with -short against real servers, those of concurrent code with the race
#                detector; includes the psql, pgbench and Go clients of make compat, and a short
#                scripts/pgbench-matrix.sh
# make test-long run make test without -short: with the tests that call pgtest.Long, and at full size
# make race      run the tests of all packages with the race detector
# make lint      check formatting, vet, staticcheck, go.mod files, the exported API and leftovers
# make torture   run make fuzz, make test-long, make race and the TestTorture tests (build tag torture)
# make fuzz      fuzz every decoder and the session, for FUZZTIME (1m) each
# make regress   run PostgreSQL's regression suite directly and through the proxy; takes ARGS, such as --secure
# make bench     compare lsnproxy, PgBouncer and direct connections; takes ARGS, such as -workload web
# make bench-check  run make bench and fail if a ratio is worse than in bench/ratios.json
# make bench-levels  measure the cost of the consistency levels and token delivery modes; takes ARGS
# make apps      run real applications directly and through the proxy; installs them in bin/_apps; takes ARGS
# make crowd     measure 10,000 clients sharing 64 server connections; takes ARGS
# make compat    test drivers in many languages directly and through the proxy; takes ARGS, such as -secure
# make versions  run the server-facing tests on other PostgreSQL versions; takes ARGS, such as 14 18
# make patroni   test the proxy in front of a Patroni cluster
# make partitions  test failover with dropped packets, crashes and full disks; needs root; takes ARGS, such as -random 50
# make page      test the web UI in Chromium (installed if missing) during a failover; screenshots go to bin/page
# make alerts    check the alert rules, their tests and the dashboard in configs with promtool
# make example   run two web services, in Go and Python, that share a session token
# make help      print this text
#
# ARGS is passed to the command: make bench ARGS="-clients 16 -seconds 5"

.PHONY: build install packages image clean demo test test-long test-session test-plain test-raced test-concurrency test-simulations test-nested test-clients race lint torture fuzz regress bench bench-check bench-levels apps crowd compat clients versions patroni partitions page alerts example help
.DEFAULT_GOAL := build

# Go before 1.21 can neither parse this go.mod nor download the toolchain that it names. The
# version check runs in /, where there is no go.mod.
ifneq ($(MAKECMDGOALS),help)
OLD_GO := $(shell cd / && go version 2>&1 | grep -vE ' go1\.(2[1-9]|[3-9][0-9]|[0-9]{3})')
$(if $(OLD_GO),$(error This needs Go $(shell sed -n 's/^go //p' go.mod), which https://go.dev/dl/ has, or one from 1.21 on, which fetches that. Here is: $(OLD_GO)))
endif

TOOLS := $(CURDIR)/bin/tools
# The nested Go modules.
NESTED := $(patsubst %/go.mod,%,$(wildcard */go.mod */*/go.mod))
# The latest release, whose exported Go API make lint compares with.
RELEASED := cd9ba3c9
# The components of scripts/install.sh that make compat needs.
COMPAT := python jdbc node php ruby perl
# The version under development. VERSION adds the commit when building from a Git checkout.
RELEASE := $(shell cat cmd/lsnproxy/VERSION)
VERSION = $(RELEASE)$(shell git rev-parse --short HEAD 2>/dev/null | sed 's/^/+/')$(shell git diff --quiet HEAD 2>/dev/null || test $$? -ne 1 || echo .dirty)

build:
	CGO_ENABLED=0 go build -trimpath -ldflags "-s -w -X main.version=$(VERSION)" -o bin/lsnproxy ./cmd/lsnproxy

PREFIX ?= /usr/local
install: build
	install -D bin/lsnproxy $(DESTDIR)$(PREFIX)/bin/lsnproxy
	CGO_ENABLED=0 GOOS= GOARCH= go run -trimpath -ldflags "-X main.version=$(VERSION)" ./cmd/lsnproxy share $(DESTDIR)$(PREFIX)/share
	install -d $(DESTDIR)$(PREFIX)/lib/systemd/system $(DESTDIR)$(PREFIX)/share/doc/lsnproxy
	for u in lsnproxy lsnproxy-agent; do sed 's|/usr/|$(PREFIX)/|' packaging/$$u.service > $(DESTDIR)$(PREFIX)/lib/systemd/system/$$u.service || exit 1; done
	install -D -m 644 packaging/sysusers.conf $(DESTDIR)$(PREFIX)/lib/sysusers.d/lsnproxy.conf
	cp -r README.md CHANGELOG.md LICENSE docs configs $(DESTDIR)$(PREFIX)/share/doc/lsnproxy
	test -e $(DESTDIR)/etc/lsnproxy/lsnproxy.yaml || install -D -m 640 configs/minimal.yaml $(DESTDIR)/etc/lsnproxy/lsnproxy.yaml
	test -n "$(DESTDIR)" || sh packaging/postinstall.sh

packages: $(TOOLS)/nfpm
	rm -rf bin/package
	$(MAKE) install DESTDIR=bin/package PREFIX=/usr
	for p in deb rpm; do VERSION=$(VERSION) GOARCH=$$(go env GOARCH) $(TOOLS)/nfpm package -f packaging/nfpm.yaml -p $$p -t bin/ || exit 1; done

image:
	docker build --build-arg VERSION=$(VERSION) -t lsnproxy .

clean:
	rm -rf bin

demo: build
	scripts/install.sh postgres
	bin/lsnproxy demo $(ARGS)

# make test runs three targets at a time, the longest first, because most tests spend part of their time
# waiting. Compiling in advance (go list -export) keeps that work away from tests with timeouts. vet is
# left to make lint. atexit_sleep_ms shortens the race detector's one-second sleep at exit. .ci/run
# overrides TEST to record each test's duration. The timeout allows for a slow machine, because
# pgtest.Deadline ends a test that hangs.
TEST := go test
SHORT := -short
TESTFLAGS := $(SHORT) -exec $(CURDIR)/scripts/own-session.sh -vet=off -p 2 -timeout 35m
test race: export GORACE := atexit_sleep_ms=100
test:
	scripts/install.sh gcc postgres pgbouncer
	go list -race -test -export ./session ./cmd/lsnproxy $(RACED) >/dev/null
	go list -test -export ./session $(PLAIN) >/dev/null
	$(MAKE) -k -j3 test-session test-raced test-plain test-concurrency test-clients test-nested test-simulations

test-long:
	$(MAKE) test SHORT=

# With the race detector everywhere, two cores are so busy that tests with timeouts fail. So make test
# leaves it out for the PLAIN packages and session, except for the tests in which event loops and
# goroutines interact most.
PLAIN := ./cmd/lsnproxy . ./bench/... ./internal/auth ./internal/config ./internal/pgbouncer/... ./internal/rejoin ./internal/testkit/oracle ./internal/wal ./pgcluster/... ./route/...
RACED = $(filter-out $(shell go list ./session $(PLAIN)),$(shell go list ./...))
CONCURRENCY := ^Test(ReadYourWritesWithReplay|HandOver|Cancel|Shortcut|Configure|Catalog|ContinuousDDL|Signals|Terminat|HomeConn|Panic|Queries|Lookup|Replication|Leader|Follower|Smart)

test-session:
	$(TEST) $(TESTFLAGS) -parallel 3 -skip '$(CONCURRENCY)' ./session

test-plain:
	$(TEST) $(TESTFLAGS) $(PLAIN)

test-raced:
	$(TEST) $(TESTFLAGS) -race -skip '$(SIMULATIONS)|$(ALLOCATIONS)' $(RACED)

test-concurrency:
	$(TEST) $(TESTFLAGS) -race -run '$(CONCURRENCY)|^Test(ReloadUnderLoad|TakeOverPause)$$' ./session ./cmd/lsnproxy

race:
	scripts/install.sh gcc postgres pgbouncer
	go test -race -p 1 -timeout 2h -skip '$(SIMULATIONS)|$(ALLOCATIONS)' ./...

# These tests never run with the race detector. The simulations are single-threaded computation, and
# the detector's own allocations would distort the allocation counts. The tests of memory limits send
# hundreds of megabytes, which takes minutes with it.
SIMULATIONS := ^Test((Lease)?Simulation|(Sync|Choice)?Plan(Holds|FindsBugs)|Linear$$|SettledEffects)
ALLOCATIONS := ^Test(Steady|ClientCannotFillMemory|SharedStatementsCountOnce|SearchPathDoesNotCopy|BindsOfLongStatement|LongParseOfNameInUse)
test-simulations:
	GOGC=400 $(TEST) $(TESTFLAGS) -run '$(SIMULATIONS)|$(ALLOCATIONS)' ./election ./failover ./lagwatch ./reactor

test-nested:
	for m in $(NESTED); do GOGC=400 go -C $$m test $(TESTFLAGS) ./... || exit 1; done

# pgbench runs with fewer and with more clients than the default pool.size.
test-clients:
	$(MAKE) clients ARGS="-clients psql,pgbench,pgx,lib/pq"
	bin/lsnproxy demo --listen 127.0.0.1:0 --http 127.0.0.1:0 -- scripts/pgbench-matrix.sh 1 2 4 32

torture: fuzz test-long race
	go test -race -tags torture -run '^TestTorture' -p 1 -timeout 3h -v ./...
	go -C route/oracle test -timeout 3h -v -seed 0 -each 5000000

FUZZTIME ?= 1m
fuzz:
	scripts/install.sh gcc postgres
	for p in $$(go list ./...); do for f in $$(go test -list '^Fuzz' $$p | grep '^Fuzz'); do \
		go test -run '^$$' -fuzz "^$$f\$$" -fuzztime $(FUZZTIME) $$p || exit 1; done; done

regress: build
	scripts/regress.sh $(ARGS)

bench: build
	scripts/install.sh postgres pgbouncer
	go run ./bench/cmd/bench $(ARGS)

bench-check: build
	scripts/install.sh postgres pgbouncer
	go run ./bench/cmd/bench -systems lsnproxy,pgbouncer -modes simple,extended,prepared -check bench/ratios.json $(ARGS)

bench-levels: build
	scripts/install.sh postgres
	go run ./bench/cmd/bench -workload read-beside-writes -modes prepared -clients 16 \
		-vary lsnproxy.consistency=session,auto,service,strong,leader $(ARGS)
	go run ./bench/cmd/bench -workload write-then-read -modes prepared -clients 16,64 \
		-vary lsnproxy.consistency=eventual,session,auto,service,strong,leader $(ARGS)
	go run ./bench/cmd/bench -workload tpcb-like -modes prepared -clients 16,64 \
		-vary lsnproxy.delivery=off,inline,lazy $(ARGS)

apps: build
	scripts/install.sh postgres venv node maven
	go run ./bench/apps $(ARGS)

crowd: build
	scripts/install.sh postgres pgbouncer
	go build -o bin/crowd ./bench/cmd/crowd
	bin/crowd $(ARGS)

compat:
	scripts/install.sh postgres $(COMPAT)
	$(MAKE) clients

# Tests the clients that are already installed. The demo listens on random ports, so another demo
# can run at the same time. -secure in ARGS enables TLS and passwords.
clients: build
	go -C compat build -o $(CURDIR)/bin/compat/ ./...
	bin/lsnproxy demo $(if $(filter -secure,$(ARGS)),--secure) --listen 127.0.0.1:0 --http 127.0.0.1:0 -- bin/compat/compat $(ARGS)

versions:
	scripts/versions.sh $(ARGS)

patroni:
	scripts/install.sh gcc postgres patroni
	go test -race -tags patroni -run '^TestPatroni' -timeout 10m -v ./cmd/lsnproxy

partitions: build
	scripts/install.sh postgres nftables patroni haproxy
	go build -o bin/partitions ./internal/partitions
	bin/partitions $(ARGS)

page: build
	scripts/install.sh postgres chromium
	LSNPROXY_HTTP_TOKEN=token-of-the-page-test bin/lsnproxy demo --listen 127.0.0.1:0 --http 127.0.0.1:0 --set http_token=token-of-the-page-test \
		--set failover.mode=promote --set console.users=postgres -- go -C compat test -tags page -count 1 -v ./browser

alerts:
	scripts/install.sh promtool
	go test -tags promtool -run '^TestPromtool$$' -count 1 -v ./admin

# The example uses level session, because at the default level reads see the writes even without a
# token.
example: build
	scripts/install.sh postgres python
	go -C examples/go build -o $(CURDIR)/bin/examples/ ./...
	bin/lsnproxy demo --apply-delay 500ms --listen 127.0.0.1:0 --http 127.0.0.1:0 --set reads.consistency=session --set reads.wait=2s -- examples/run.sh

# Build tags of the tests that make test does not run.
TAGS := torture,patroni,page,promtool

# The brackets in the last pattern keep it from matching this file.
lint: $(TOOLS)/apicheck
	@scripts/install.sh gcc
	@test -z "$$($(TOOLS)/gofumpt -l . | tee /dev/stderr)" || { echo "lint: run $(TOOLS)/gofumpt -w on these"; exit 1; }
	@for m in . $(NESTED); do echo "lint: vet and staticcheck in $$m"; \
		(cd $$m && go vet -tags $(TAGS) ./... && $(TOOLS)/staticcheck -tags $(TAGS) ./...) || exit 1; done
	@for m in . $(NESTED); do go -C $$m mod tidy -diff || exit 1; done
	@scripts/check-api.sh $(RELEASED)
	@git grep -nIE '(^|[^[:alnum:]_.-])/([w]ork|[r]oot|[h]ome)/|TO[D]O|FIX[M]E'; \
		test $$? -eq 1 || { echo "lint: no machine paths, no unfinished work"; exit 1; }

$(TOOLS)/apicheck: tools/go.mod tools/go.sum $(wildcard tools/apicheck/*.go)
	go -C tools build -o $(TOOLS)/ tool
	@touch $@

# nfpm is not in tools/go.mod, because it adds 70 modules and only make packages needs it.
$(TOOLS)/nfpm:
	GOBIN=$(TOOLS) go install github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.49.2

help:
	@sed -n '/^$$/q; s/^# \{0,1\}//p' Makefile
