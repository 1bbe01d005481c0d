package jobstate

import "github.com/unum-os/unum/internal/base/ids"

// Names that the packages of job share with the layers below them.
const (
	// DrainedPrefix is the prefix of the cluster state's keys that mark nodes as drained.
	DrainedPrefix = "settings/drained/"
	// RelayService is the RPC stream on which a client node passes its users' jobs to a storage node.
	RelayService = "job.relay"
	// LauncherName is the process name of the launcher of queued jobs.
	LauncherName = "unum-batch"
	// HostsFile is the name, in the node's data directory, of the copy of /etc/hosts that the daemon keeps up to date.
	HostsFile = "hosts"
	// LogCopiesDir is the directory, in the node's data directory, with copies of the output of other nodes' jobs.
	LogCopiesDir = "copies"
)

// DrainKey returns the key that marks a node as drained.
func DrainKey(p ids.Node) string { return DrainedPrefix + p.String() }
