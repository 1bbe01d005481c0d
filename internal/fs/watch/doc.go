// Package watch makes inotify report the changes that this node's kernel has not seen: those of other nodes, gateways
// and transactions.
//
// # Terms
//
//   - A scan finds the inotify watches of all processes, which FUSE does not announce.
//   - A follower subscribes to the events of one volume at its leader, and has the mount raise them.
//   - A presumed watch is on a new subdirectory of a watched one. It lasts until a scan could have confirmed it.
//   - The model is the state of the watched inodes as the watchers were told.
//   - A gap is a loss of events. The follower then raises events for what differs from the model.
//
// # Invariants
//
//   - A node without watches makes no requests, and scans only while programs use the mount.
//   - Everything here is in the volumes' inode numbers. Only the scan and raise use the kernel's node IDs.
//   - No event is trusted: fusefs.Replayer does no harm, whatever it is given.
//
// # Lock order
//
// Service.mu, then follower.mu. Neither is held across a request or a system call.
//
// # Failure
//
// A follower that cannot reach the leader, or cannot raise an event, keeps trying and treats that as a gap.
package watch
