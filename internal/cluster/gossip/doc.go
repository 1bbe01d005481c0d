// Package gossip tracks which nodes are alive and broadcasts small values to all of them.
//
// # Terms
//
// Liveness comes from SWIM (hashicorp/memberlist). Each node pings another every half second. A
// node that answers neither directly nor indirectly is suspected, and is declared dead unless it
// refutes that within 1.5 seconds. Liveness is advisory: only leases and quorums grant authority.
// A broadcast is a node's latest value of one kind, such as its address; newer values eventually
// replace older ones everywhere. Each costs every node some work, so
// they must be rare. A seed is a known member that the node keeps trying to reach while
// that member is not alive.
//
// Packets and streams travel over package rpc, so gossip needs no port and accepts only peers with
// a certificate. The addresses that memberlist requires are derived from node IDs (address.go).
//
// # Invariants
//
// Callbacks run on one goroutine with no lock held, and rapid changes may be coalesced. A node is
// never reported dead to itself.
//
// # Locks
//
// Members.mu is a leaf. memberlist holds its own locks during callbacks, so it is never called
// under mu.
//
// # Failure
//
// A killed or partitioned peer is declared dead after about two seconds, at most three in a small
// cluster. A peer that returns with the same ID refutes its death as soon as it reaches one node.
// After a long partition, the two sides reconnect through their seeds.
package gossip
