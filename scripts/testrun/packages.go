package main

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/testenv"
)

// The lists in this file name directories, without the prefix internal/.

const (
	clusterTests = "test"        // the packages below it test real clusters
	guestTests   = "test/guests" // run by make test-guests
)

// featureTrees gives the feature of tests that declare none. The deepest directory that matches decides.
var featureTrees = map[testenv.Feature][]string{
	testenv.Files:     {"fs", "volume", "cli/findcmd"},
	testenv.Storage:   {"store", "base/disk", "member/diskkey", "volume/fsck", "volume/reliabilityapi", "cli/reliabilitycmd"},
	testenv.Backup:    {"backup", "fs/archive", "fs/snapshot", "cli/backupcmd"},
	testenv.Tx:        {"fs/tx", "job/txclient", "job/txserver"},
	testenv.Jobs:      {"job", "sched", "exec", "cluster/jobstate", "gateway/procfs", "lab/schedsim"},
	testenv.Images:    {"job/rootfs", "job/driver/wasm"},
	testenv.Migration: {"job/migrate", "job/checkpoint", "job/jobnet", "job/ipam", "sched/lend", "sched/power", "service/power"},
	testenv.Queue:     {"sched/queue", "cluster/queuestate", "job/batch", "job/gather", "job/queueserver", "job/taskrunner", "job/step", "job/pmi", "job/slurmopt", "cli/queueview", "cli/slurm", "cli/submit"},
	testenv.Services:  {"service", "cli/servicecmd", "cli/schedulecmd"},
	testenv.VM:        {"job/driver/vm", "service/vnc", "cli/vmcmd"},
	testenv.Laptop:    {"fs/offline", "volume/offlineapi", "cli/offlinecmd", "sys/logind"},
	testenv.Gateways:  {"gateway", "cluster/vip"},
	testenv.Sites:     {"site", "member/datapolicy"},
	testenv.Messages:  {"message", "examples/timewarp", "gateway/messages"},
	testenv.Console:   {"gateway/console"},
	testenv.Upgrade:   {"member/datadir"},
}

// raceTrees run under the race detector in the full tier. The Makefile lists those of make test-race.
var raceTrees = []string{"fs/client", "fs/offline", "job/agent", "job/home", "gateway"}

// makesLabs reports whether a package must stay in the host's namespaces, where labs are registered. Their nodes have their own.
func makesLabs(dir string) bool {
	return within(dir, clusterTests, "scripts/testrun") || short(dir) == "lab"
}

func short(dir string) string { return strings.TrimPrefix(dir, "internal/") }

func within(dir string, trees ...string) bool {
	return slices.ContainsFunc(trees, func(tree string) bool { return strings.HasPrefix(short(dir)+"/", tree+"/") })
}

func featureOf(dir string) testenv.Feature {
	found, deepest := testenv.Cluster, ""
	for feature, trees := range featureTrees {
		for _, tree := range trees {
			if within(dir, tree) && len(tree) > len(deepest) {
				found, deepest = feature, tree
			}
		}
	}
	return found
}
