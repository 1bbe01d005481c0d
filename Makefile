# make build: bin/unum. make test: everything. make demo: see it work.
# make deb: a Debian package. make torture: the long runs. make bench-economy: the
# figures and plots of docs/reference/performance.md. With GOARCH=arm64, build and deb are for that processor.
GO ?= go
export CGO_ENABLED = 0
VERSION := $(shell scripts/version)
LDFLAGS = -s -w
# See internal/sys/rlimit. An older make hides its command line's GOARCH from $(shell).
ENTRY = $(if $(filter amd64,$(or $(GOARCH),$(shell $(GO) env GOARCH))),-E unum_entry)
# grpcnotrace: without it gRPC carries a web page for traces, with templates, and the linker
# must keep every method of every type: 4.5 MB.
# embedcore: cmd/unum embeds the core instead of linking it (decision 0008).
TAGS = grpcnotrace,embedcore
# Tests and linters get the same flags, so that each package is compiled once.
export GOFLAGS += -trimpath -tags=$(TAGS)

.PHONY: limits lint build test test-race test-guests torture demo unit cluster deps clean check deb proto bench-economy

build: bin/unum

bin/unum: FORCE
	@mkdir -p bin
	$(GO) build -ldflags '$(LDFLAGS) -X github.com/unum-os/unum/internal/cli.release=$(VERSION)' -o cmd/unum/core/unum-core ./cmd/unum-core
	@sha256sum cmd/unum/core/unum-core | cut -c1-64 > cmd/unum/core/unum-core.id
	$(GO) build -ldflags '$(LDFLAGS) $(ENTRY)' -o bin/unum ./cmd/unum

FORCE:

deps:
	@scripts/deps

test: build
	@scripts/deps test
	@[ "$$(id -u)" = 0 ] && echo "as root: the tests on real clusters run" || echo "as $$(id -un): tests that need root are skipped, and named at the end"
	@GO="$(GO)" scripts/test $(TESTFLAGS)

# The package on two emulated Debian 12 machines. Needs root; not part of CI.
GUESTS ?= /var/cache/unum-guests
test-guests: build
	@scripts/deps guests
	test/guests/mkimage $(GUESTS)
	deb=$$(packaging/build-deb bin) && UNUM_DEB=$$deb UNUM_GUESTS=$(abspath $(GUESTS)) $(GO) test -v -count=1 -timeout 2h ./test/guests $(TESTFLAGS)

# The quick tests of the concurrent packages under the race detector, which needs cgo.
RACE = $(addprefix ./internal/,cluster/rpc cluster/gossip cluster/multiraft store/segment store/block fs/server service/proxy)
test-race:
	CGO_ENABLED=1 $(GO) test -race -short -count=1 -timeout 30m -p 3 $(RACE)

SCRIPTS = .ci/run scripts/lint-js scripts/test scripts/torture scripts/deps scripts/demo bench/files/run bench/files/rivals bench/console/run bench/offline/run bench/session/run bench/client/run bench/net/run bench/nfs/run bench/s3/run bench/services/run bench/queue/run bench/slowdown/run bench/stripes/run bench/vm/run bench/tx/run test/testdata/vm/mkdisk test/guests/mkimage internal/node/testdata/make-sample internal/fs/backup/testdata/0502f17/list.sh
lint:
	@test -z "$$(gofmt -l .)" || { echo "gofmt:"; gofmt -l .; exit 1; }
	scripts/proto --check
	$(GO) vet ./...
	$(GO) vet -tags=grpcnotrace ./cmd/unum
	$(GO) run honnef.co/go/tools/cmd/staticcheck@v0.8.2 ./...
	shellcheck $(SCRIPTS) examples/*/*.sh
	/usr/bin/mypy --strict --cache-dir /dev/null examples bench/*/*.py
	scripts/lint-js

# Every timeout, size and bound in the code, with its comment.
limits:
	@cd internal && $(GO) test -run 'TestLimits$$' -list-limits

# The Go code of the control API, from its .proto file.
proto:
	@scripts/proto

torture: deps build
	GO="$(GO)" scripts/torture $(if $(value ONLY),'$(value ONLY)')

bench-economy: build
	bench/economy

clean:
	rm -rf bin cmd/unum/core/unum-core cmd/unum/core/unum-core.id

# deb: bin/unum_VERSION_ARCH.deb
deb: build
	packaging/build-deb bin

demo: deps build
	scripts/demo
