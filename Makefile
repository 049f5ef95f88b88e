# make build     bin/lsnproxy, one static binary
# make install   the program, its manual pages, completions, unit, configuration and user;
#                takes PREFIX (/usr/local) and, for packagers, DESTDIR, which gets no user
# make packages  bin/*.deb and bin/*.rpm
# make image     a container's image, lsnproxy
# make clean     removes what was built
# make demo      a local cluster with the proxy in front of it; takes ARGS
# make test      every test under the race detector, against real servers; simulations without it;
#                those of compat's clients that come with PostgreSQL or from Go modules
# make lint      format, vet, staticcheck, tidy modules, clean text
# make torture   the long tests: those called TestTorture, behind the build tag torture
# make fuzz      every decoder and the session, a while each; FUZZTIME=1m
# make regress   PostgreSQL's own regression suite, directly and through the proxy; takes ARGS, such as --secure
# make bench     lsnproxy, PgBouncer and direct connections in one run; takes ARGS, such as -workload web
# make bench-check  make bench, compared with the ratios in bench/ratios.json; fails if one got worse
# make bench-levels  what the levels of consistency cost, and the deliveries of tokens; takes ARGS
# make apps      real applications, directly and through the proxy; installs them in bin/_apps; takes ARGS
# make crowd     10,000 clients over 64 server connections; takes ARGS
# make compat    real clients in many languages, directly and through the proxy; takes ARGS, such as -secure
# make versions  what talks to servers, on other versions of PostgreSQL; takes ARGS, such as 14 18
# make patroni   the proxy in front of servers that Patroni leads
# make page      the proxy's page in Chromium, which it installs, while the leader is killed; pictures in bin/page
# make alerts    Prometheus' own tool on the alerts, their tests and the dashboard in configs
# make example   two web services, in Go and in Python, that pass a token
# make help      this text
#
# ARGS are passed on: make bench ARGS="-clients 16 -seconds 5"

.PHONY: build install packages image clean demo test test-raced test-meanwhile test-allocations test-io-uring test-simulations test-nested test-clients lint torture fuzz regress bench bench-check bench-levels apps crowd compat clients versions patroni page alerts example help
.DEFAULT_GOAL := build

# Go before 1.21 can neither read go.mod nor fetch the Go that it names. From another
# folder, where there is none to read.
ifneq ($(MAKECMDGOALS),help)
OLD_GO := $(shell cd / && go version 2>&1 | grep -vE ' go1\.(2[1-9]|[3-9][0-9]|[0-9]{3})')
$(if $(OLD_GO),$(error This needs Go $(shell sed -n 's/^go //p' go.mod), which https://go.dev/dl/ has, or one from 1.21 on, which fetches that. Here is: $(OLD_GO)))
endif

TOOLS := $(CURDIR)/bin/tools
# The modules below this one.
NESTED := $(patsubst %/go.mod,%,$(wildcard */go.mod */*/go.mod))
# The latest release, whose exported Go API make lint compares with.
RELEASED := 402ea07
# What scripts/install.sh calls the clients of compat.
COMPAT := python jdbc node php ruby perl
# The release that this is on the way to, and the commit where there is a repository.
RELEASE := $(shell cat cmd/lsnproxy/VERSION)
VERSION = $(RELEASE)$(shell git rev-parse --short HEAD 2>/dev/null | sed 's/^/+/')$(shell git diff --quiet HEAD 2>/dev/null || test $$? -ne 1 || echo .dirty)

build:
	CGO_ENABLED=0 go build -trimpath -ldflags "-s -w -X main.version=$(VERSION)" -o bin/lsnproxy ./cmd/lsnproxy

PREFIX ?= /usr/local
install: build
	install -D bin/lsnproxy $(DESTDIR)$(PREFIX)/bin/lsnproxy
	CGO_ENABLED=0 GOOS= GOARCH= go run -trimpath -ldflags "-X main.version=$(VERSION)" ./cmd/lsnproxy share $(DESTDIR)$(PREFIX)/share
	install -d $(DESTDIR)$(PREFIX)/lib/systemd/system $(DESTDIR)$(PREFIX)/share/doc/lsnproxy
	sed 's|/usr/|$(PREFIX)/|' packaging/lsnproxy.service > $(DESTDIR)$(PREFIX)/lib/systemd/system/lsnproxy.service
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

# Two packages at a time, and what needs no race detector beside them. The longest goes first, then
# those that mostly wait and so leave time for that. Compiling before (go list -export) keeps all
# cores busy, and links nothing twice. What vet says is for make lint. A program with the race detector
# sleeps for a second before it exits, unless told otherwise. .ci/run has TEST note how long each test takes.
TEST := go test
test:
	scripts/install.sh gcc postgres pgbouncer
	go list -race -test -export ./... >/dev/null
	$(MAKE) -j2 test-raced test-meanwhile

test-raced:
	GORACE=atexit_sleep_ms=100 $(TEST) -race -vet=off -p 2 -timeout 25m -skip '$(SIMULATIONS)|$(ALLOCATIONS)' \
		./session ./election ./pgcluster ./pool ./lagwatch ./cmd/lsnproxy ./internal/proxy ./failover ./reactor ./bench ./...

test-meanwhile:
	GOGC=400 nice $(MAKE) -j1 test-simulations test-nested build
	$(MAKE) -j1 test-allocations test-io-uring test-clients

# These two run without the race detector: the first only computes, on one goroutine; the second
# counts allocations, and the detector makes some.
SIMULATIONS := ^Test(Simulation|(Sync)?Plan(Holds|FindsBugs)|Linear$$|SettledQueries)
test-simulations:
	go test -vet=off -p 1 -timeout 25m -run '$(SIMULATIONS)' ./election ./failover ./route

ALLOCATIONS := ^TestSteady
test-allocations:
	go test -vet=off -run '$(ALLOCATIONS)' ./reactor ./session

# The session tests that depend most on socket I/O run a second time on io_uring.
IO_URING := ^Test(QueryThroughProxy|RawProtocol|Token|Cancel|Scenes|SameAsDirect|ShortcutChangesNothing|ShortcutInterrupted|ClientGone|HalfClosed|ClientThatDoesNotRead|NotifiedWhileIdle|TLSWithLibpq|HandOver|Drain)$$
test-io-uring:
	LSNPROXY_TEST_KERNEL=io_uring go test -vet=off -run '$(IO_URING)' ./session

test-nested:
	for m in $(NESTED); do go -C $$m test -vet=off -timeout 12m ./... || exit 1; done

test-clients:
	$(MAKE) clients ARGS="-clients psql,pgbench,pgx,lib/pq"

torture: fuzz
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

# Those that are there. Ports of its own, so that a demo can go on beside it. With -secure among
# ARGS there are TLS and passwords.
clients: build
	go -C compat build -o $(CURDIR)/bin/compat/ ./...
	bin/lsnproxy demo $(if $(filter -secure,$(ARGS)),--secure) --listen 127.0.0.1:0 --http 127.0.0.1:0 -- bin/compat/compat $(ARGS)

versions:
	scripts/versions.sh $(ARGS)

patroni:
	scripts/install.sh gcc postgres patroni
	go test -race -tags patroni -run '^TestPatroni' -timeout 10m -v ./cmd/lsnproxy

page: build
	scripts/install.sh postgres chromium
	bin/lsnproxy demo --listen 127.0.0.1:0 --http 127.0.0.1:0 --set failover.mode=promote -- go -C compat test -tags page -count 1 -v ./browser

alerts:
	scripts/install.sh promtool
	go test -tags promtool -run '^TestPromtool$$' -count 1 -v ./admin

# At the default level, reads see the writes without a token too.
example: build
	scripts/install.sh postgres python
	go -C examples/go build -o $(CURDIR)/bin/examples/ ./...
	bin/lsnproxy demo --apply-delay 500ms --listen 127.0.0.1:0 --http 127.0.0.1:0 --set reads.consistency=session --set reads.wait=2s -- examples/run.sh

# Of tests that need more than make test installs.
TAGS := torture,patroni,page,promtool

# The brackets keep the last pattern from finding itself.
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

# By itself, and not in tools/go.mod: it brings 70 modules, and only who makes packages needs it.
$(TOOLS)/nfpm:
	GOBIN=$(TOOLS) go install github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0

help:
	@sed -n '/^$$/q; s/^# \{0,1\}//p' Makefile
