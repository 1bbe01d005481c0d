// Package authors attributes a node's use of files to its jobs, and decides which of them an outage has cost.
//
// # Terms
//
// An author is the processes of one sandbox (procinfo.Sandbox) until its job ends. Outside stands for all other
// programs and the daemon. A refused author can change nothing any more. A harmed one may have made or seen changes
// that are lost.
//
// # Invariants
//
//   - A verdict is closed: it has every inode with an uncommitted change of its authors, and every author that uses
//     one of its inodes. The remaining changes therefore do not depend on the refused ones (P3).
//   - An author stays refused until its processes are gone, even if the daemon restarts.
//   - A use is saved for the next daemon before its change, and forgotten after it.
//
// # Lock order
//
// Registry.naming, the job agent's locks, Ledger.mu, Registry.mu.
//
// # Failure
//
// If attribution is in doubt, there is no verdict, and the caller gives up the whole session.
package authors
