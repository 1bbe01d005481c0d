// Package replicas keeps a node's replicas of the Raft groups in step with the volumes' placement, and reads any volume's
// metadata, from the local replica or from another node's. See docs/internals/volume-placement.md.
//
// Invariants:
//   - A replica of an existing volume is created or erased only after a linearizable read of its placement.
//   - No replica is erased while any on the node is contradicted.
//   - An empty or erased replica is never read.
//   - A view has everything that an earlier Sync or remote view on this node has seen.
//
// Lock order: Set.changing, then Set.mu or memory.mu.
//
// On failure: a replica whose creation or erasure was interrupted is created or erased again. A damaged one is an error
// of class Corrupt. A volume whose replicas do not answer gives class Unavailable, and only a deleted one class NotFound.
package replicas
