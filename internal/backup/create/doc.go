// Package create takes a backup of a whole cluster. [Run] is unum backup create, and runs in that command's process.
//
//  1. Run connects to the daemon, and checks that the destination has the labels which the volumes require.
//  2. repo.Repository.Create locks the destination and asks the source (source.go) for a capture: the daemon exports
//     the definitions (backup/definitions) and takes a snapshot of every volume.
//  3. The repository stores the definitions, an archive of each snapshot, and last the manifest.
//  4. Run prunes the destination, if it was given rules of retention.
//  5. Run reports the result to the daemon, also after a failure, so that the cluster's health shows it.
//
// If the cluster has an outage, Run starts again at step 1, and the repository resumes the unfinished backup
// (outage.go). When it has made no progress for the cluster's patience, a last attempt leaves out the files that are
// still unreachable. A failure of the destination ends the run.
package create
