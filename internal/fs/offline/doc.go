// Package offline lets a client node go on working in a volume while the cluster is unreachable or far away. Tree is a
// layer over the file system client. It passes requests for all other volumes through.
//
// # Terms
//
//   - A volume is connected while the link is strong or programs use locks. Requests then go to the client, so all
//     guarantees hold, and the volume's local copy (package localcopy) follows them. Otherwise it is disconnected, and
//     the local copy serves them.
//   - A disconnected volume may still be reachable. It then revalidates what programs use, takes their locks in the
//     cluster, and sends its changes in the background.
//   - The route is the path from the root of the file system to a volume. It is all that other volumes show without
//     a network.
//
// # Invariants
//
//   - A request that was in progress at a disconnection is repeated on the local copy. Handles and locks outlast a
//     switch in either direction.
//   - A volume connects only when it has no pending changes, no request is in progress, and the cluster has granted
//     its programs' locks on the content that they know.
//   - An unreachable volume shows the last complete state of its kept paths, with this machine's changes.
//
// # Lock order
//
// volume.stepping, volume.locking, volume.switching, volume.rolling, handle.attaching, the local copy's locks, then the
// leaves: Tree.mu, volume.mu and the tables'.
//
// # Failure
//
// A lost session disconnects the volume, so its unflushed changes are reintegrated. Those to files whose content was
// not cached are quarantined, as on any node.
//
// If the process is killed, its successor resumes each volume with its handles, locks and changes (resume.go).
package offline
