package testenv

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
)

// Tier is a set of tests. Each tier includes the ones before it.
type Tier int

// The tiers.
const (
	Quick   Tier = iota // make test
	Full                // make test-full, and a plain go test
	Torture             // make torture
)

var tierNames = []string{"quick", "full", "torture"}

// String returns the tier's name in UNUM_TIER.
func (t Tier) String() string { return tierNames[t] }

// ParseTier is the inverse of String.
func ParseTier(name string) (Tier, error) {
	i := slices.Index(tierNames, name)
	if i < 0 {
		return 0, fmt.Errorf("unknown tier %q; the tiers are %v", name, tierNames)
	}
	return Tier(i), nil
}

// Feature is a part of the product whose tests can be run on their own.
type Feature string

// The features. Each value is the constant's name in lower case.
const (
	Cluster   Feature = "cluster"   // membership, consensus, users, the command line, the lab
	Files     Feature = "files"     // the shared file system and its volumes
	Storage   Feature = "storage"   // blocks, disks, erasure coding
	Backup    Feature = "backup"    // snapshots and backups
	Tx        Feature = "tx"        // file transactions
	Jobs      Feature = "jobs"      // attached and detached commands, placement
	Images    Feature = "images"    // root file systems, OCI images, WebAssembly
	Migration Feature = "migration" // moves, checkpoints, balancing, consolidation
	Queue     Feature = "queue"     // the batch queue and the Slurm commands
	Services  Feature = "services"  // services, schedules, secrets
	VM        Feature = "vm"        // virtual machines
	Laptop    Feature = "laptop"    // client nodes and offline volumes
	Gateways  Feature = "gateways"  // NFS, S3, WebDAV, floating addresses
	Sites     Feature = "sites"     // linked clusters: mirrors, remote volumes, jobs at other sites
	Messages  Feature = "messages"  // groups and ports
	Console   Feature = "console"   // the web console
	Upgrade   Feature = "upgrade"   // earlier releases and their data
)

// Features lists all features.
var Features = []Feature{Cluster, Files, Storage, Backup, Tx, Jobs, Images, Migration, Queue, Services, VM, Laptop, Gateways, Sites, Messages, Console, Upgrade}

// current returns the tier being run.
func current() Tier {
	name := os.Getenv("UNUM_TIER")
	if name == "" {
		return Full
	}
	tier, err := ParseTier(name)
	if err != nil {
		panic("UNUM_TIER: " + err.Error())
	}
	return tier
}

// Declare names the first tier that runs a test and the feature that it checks, and skips
// the test in earlier tiers. It must be the test's first statement, with constant arguments,
// because the make targets select tests by reading their source.
func Declare(t testing.TB, tier Tier, feature Feature) {
	t.Helper()
	if !Runs(tier) {
		t.Skipf("this %s test needs UNUM_TIER=%s", feature, tier)
	}
}

// Runs reports whether this run includes a tier. It guards the slower parts of a test.
func Runs(tier Tier) bool { return current() >= tier }

// Pick returns the value for the tier being run, such as a number of rounds.
func Pick[T any](quick, full, torture T) T { return []T{quick, full, torture}[current()] }

// Sample returns all cases in the torture tier, and otherwise n of them, chosen by Seed.
func Sample[T any](t testing.TB, n int, cases []T) []T {
	t.Helper()
	if Runs(Torture) {
		return cases
	}
	cases = slices.Clone(cases)
	rand.New(rand.NewPCG(Seed(t), 0)).Shuffle(len(cases), func(i, j int) { cases[i], cases[j] = cases[j], cases[i] })
	return cases[:min(n, len(cases))]
}

// Seed returns and logs the seed for a test's random choices: UNUM_SEED if set, otherwise
// a new one in the torture tier, and a fixed one in the others, whose verdict must not depend on luck.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := uint64(1)
	if s := os.Getenv("UNUM_SEED"); s != "" {
		var err error
		if seed, err = strconv.ParseUint(s, 10, 64); err != nil {
			t.Fatalf("UNUM_SEED: %v", err)
		}
	} else if Runs(Torture) {
		seed = rand.Uint64N(1 << 32)
	}
	t.Logf("UNUM_SEED=%d", seed)
	return seed
}
