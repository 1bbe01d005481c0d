# make build: bin/unum. make test: everything. make demo: see it work.
# make deb: a Debian package. make torture: the long runs. make bench-economy: the
# figures and plots of docs/economy.md. With GOARCH=arm64, build and deb are for that processor.
GO ?= go
export CGO_ENABLED = 0
VERSION := $(shell scripts/version)
LDFLAGS = -s -w
# See internal/proc/early. An older make hides its command line's GOARCH from $(shell).
ENTRY = $(if $(filter amd64,$(or $(GOARCH),$(shell $(GO) env GOARCH))),-E unum_entry)
# Without it gRPC carries a web page for traces, with templates, and the linker
# must keep every method of every type: 4.5 MB.
TAGS = grpcnotrace

.PHONY: build test torture demo unit cluster deps clean check deb proto bench-economy

build: bin/unum

bin/unum: FORCE
	@mkdir -p bin
	$(GO) build -tags '$(TAGS)' -trimpath -ldflags '$(LDFLAGS) -X main.release=$(VERSION)' -o cmd/unum/core/unum-core ./cmd/unum-core
	@sha256sum cmd/unum/core/unum-core | cut -c1-64 > cmd/unum/core/unum-core.id
	$(GO) build -trimpath -ldflags '$(LDFLAGS) $(ENTRY)' -o bin/unum ./cmd/unum

FORCE:

deps:
	@scripts/deps

# First what has whole clusters, one package at a time: they would have to share a small
# machine otherwise, and a test that asks for little of it would judge the neighbour. The
# others wait more than they work.
# Random tests take the same values each time; make torture takes new ones.
TEST = RAPID_SEED=$${RAPID_SEED:-1} $(GO) run gotest.tools/gotestsum@v1.13.0 --format pkgname --format-hide-empty-pkg -- -count=1 -timeout 30m -parallel 2
CLUSTERS = ./test ./internal/lab
# They begin first, or would end alone.
LONG = ./internal/venus ./internal/sim ./internal/node
test: build
	@scripts/deps test
	@[ "$$(id -u)" = 0 ] && echo "as root: the tests on real clusters run" || echo "as $$(id -un): tests that need root are skipped, and named at the end"
	@$(TEST) -p 1 $(CLUSTERS); clusters=$$?; $(TEST) -p 3 $(LONG) $$($(GO) list ./... | grep -vxF "$$($(GO) list $(CLUSTERS) $(LONG))") && exit $$clusters

# The Go code of the control API, from its .proto file.
proto:
	@scripts/proto

torture: deps build
	GO="$(GO)" scripts/torture

bench-economy: build
	bench/economy

clean:
	rm -rf bin cmd/unum/core/unum-core cmd/unum/core/unum-core.id

# deb: bin/unum_VERSION_ARCH.deb
deb: build
	packaging/build-deb bin

demo: deps build
	scripts/demo
