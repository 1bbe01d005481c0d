# make build: bin/unum. make test, make test-full: the quick and the full tier. make demo: see it work.
# make deb: a Debian package. make release: packages and archives for both processors.
# make torture: the long runs. make bench-economy: the figures and plots of docs/internals/simulations.md.
# With GOARCH=arm64, build and deb are for that processor.
# Without a recent Go on the PATH, and unless GO names one, the pinned Go is fetched.
ifeq ($(origin GO),undefined)
ifneq ($(MAKECMDGOALS),clean)
TOOLCHAIN := $(shell scripts/toolchain || echo failed)
endif
endif
ifeq ($(TOOLCHAIN),failed)
$(error Go is missing)
else ifneq ($(TOOLCHAIN),)
GO := $(TOOLCHAIN)/go
export PATH := $(TOOLCHAIN):$(PATH)
unexport GOROOT
endif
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

.PHONY: limits lint build test test-full test-costs test-arm64 test-race test-kernels test-guests soak torture demo unit cluster deps clean check deb release proto bench-economy

build: bin/unum

bin/unum: FORCE
	@mkdir -p bin
	$(GO) build -ldflags '$(LDFLAGS)' -o cmd/unum-core/slurm/unum-slurm ./cmd/unum-slurm
	$(GO) build -ldflags '$(LDFLAGS) -X github.com/unum-os/unum/internal/cli.release=$(VERSION)' -o cmd/unum/core/unum-core ./cmd/unum-core
	@sha256sum cmd/unum/core/unum-core | cut -c1-64 > cmd/unum/core/unum-core.id
	$(GO) build -ldflags '$(LDFLAGS) $(ENTRY)' -o bin/unum ./cmd/unum

FORCE:

deps:
	@scripts/deps

# test, test-full and torture take FEATURE=a,b, PKG=a,b, STAGE=a,b and ONLY=REGEXP (docs/internals/testing.md).
SELECT = GO="$(GO)" FEATURE='$(FEATURE)' PKG='$(PKG)' STAGE='$(STAGE)' ONLY='$(value ONLY)'
unexport ONLY

# $(call prepare,TIER,TOOLS) builds bin/unum and installs tools, unless PKG selects only packages that run without bin/unum.
prepare = if [ -n '$(PKG)' ]; then \
	  selected=$$($(GO) run ./scripts/testrun -list -tier $(1) -package '$(PKG)') || exit; \
	  echo "$$selected" | grep -qE '^\./(test|cmd/unum|packaging|scripts/testrun)[/ ]' || exit 0; \
	fi; $(MAKE) --no-print-directory build && scripts/deps $(2)

test:
	@$(call prepare,quick,test)
	@$(SELECT) scripts/test quick $(TESTFLAGS)

# It resumes from the record of this commit, and never repeats a test that has failed.
test-full:
	@$(call prepare,full,full)
	@$(SELECT) scripts/test full $(TESTFLAGS)

# The table by which the tests are scheduled, from the records of make test and make test-full.
test-costs:
	$(GO) run ./scripts/testrun -update-costs

test-arm64:
	GO="$(GO)" scripts/arm64

# What depends on the kernel, in guests with Debian's kernels. KERNEL takes versions and directories of .deb files,
# separated by commas, and ONLY selects tests. Needs root.
KERNEL ?= 6.1,6.12
test-kernels: build
	@scripts/deps kernels
	@$(SELECT) KERNEL='$(KERNEL)' scripts/test kernels $(TESTFLAGS)

# The package on two emulated machines of each Debian release; DEB names one that is built already. Needs root; not part of CI.
GUESTS ?= /var/cache/unum-guests
DEBIAN ?= 12 13
test-guests: build
	@scripts/deps guests
	deb=$(or $(abspath $(DEB)),$$(packaging/build-deb bin)) && failed=0 && for release in $(DEBIAN); do \
	  echo "Debian $$release"; image=$(abspath $(GUESTS))/$$release; \
	  test/guests/mkimage $$image $$release && \
	  UNUM_TEST_REQUIRE=1 UNUM_DEB=$$deb UNUM_GUESTS=$$image UNUM_DEBIAN=$$release $(GO) test -v -count=1 -timeout 2h ./test/guests $(TESTFLAGS) || failed=1; \
	done && exit $$failed

# The quick tests of the concurrent packages under the race detector, which needs cgo.
# The stores' slower tests take many minutes under it, because it turns on Pebble's assertions.
# -cpu 1: the detector crashes when two threads fire timers of one synctest bubble (golang/go#78156).
# The segment store's stress tests need two threads, because their goroutines never block.
RACE = $(addprefix ./internal/,cluster/rpc cluster/gossip cluster/multiraft fs/server service/proxy)
test-race: export RAPID_SEED ?= 1
test-race:
	CGO_ENABLED=1 $(GO) test -race -cpu 1 -short -count=1 -timeout 30m -p 3 $(RACE)
	CGO_ENABLED=1 UNUM_TIER=quick $(GO) test -race -cpu 1 -short -count=1 -timeout 30m ./internal/store/block
	CGO_ENABLED=1 UNUM_TIER=quick $(GO) test -race -short -count=1 -timeout 30m ./internal/store/segment

# Every shell script, except the job scripts that the tests take as input.
HASH := \#
SCRIPTS = $(shell git grep --untracked -InE '^$(HASH)!.*\b(ba)?sh\b' -- . ':!internal/cli/submit/testdata' | awk -F: '$$2 == 1 { print $$1 }')
lint:
	@test -z "$$(gofmt -l .)" || { echo "gofmt:"; gofmt -l .; exit 1; }
	scripts/proto --check
	$(GO) vet ./...
	$(GO) vet -tags=grpcnotrace ./cmd/unum
	$(GO) run honnef.co/go/tools/cmd/staticcheck@v0.8.2 ./...
	shellcheck $(SCRIPTS)
	$(GO) run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
	/usr/bin/mypy --strict --cache-dir /dev/null examples bench/*/*.py test/testdata/oidc
	scripts/lint-js

# Every timeout, size and bound in the code, with its comment.
limits:
	@cd internal && $(GO) test -run 'TestLimits$$' -list-limits

# The Go code of the control API, from its .proto file.
proto:
	@scripts/proto

torture: deps build
	@$(SELECT) scripts/torture

# A small site under disturbances (docs/internals/soak.md). It also takes SEED and FAULTS.
DURATION ?= 20m
soak: build
	@scripts/deps full
	UNUM_TIER=torture UNUM_TEST_REQUIRE=1 UNUM_SOAK_DURATION='$(DURATION)' UNUM_SOAK_FAULTS='$(FAULTS)' UNUM_SEED='$(SEED)' \
		$(GO) test -v -count=1 -timeout 0 -run '^TestSoak$$' ./test/soak

bench-economy: build
	bench/economy

clean:
	rm -rf bin cmd/unum-core/slurm/unum-slurm cmd/unum/core/unum-core cmd/unum/core/unum-core.id

# deb: bin/unum_VERSION_ARCH.deb
deb: build
	packaging/build-deb bin

release:
	@scripts/release bin/release

demo: deps build
	scripts/demo
