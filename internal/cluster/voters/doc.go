// Package voters decides which members should vote in a Raft group and computes the next step
// towards that configuration. It does no I/O and reads no clock, so the daemon's reconciler and the
// simulator share it.
//
// # Terms
//
// A seat is a voter slot. A spare is a member with a replica but no seat. A member is missed when it
// has been unresponsive for longer than the grace period.
//
// # Rules
//
//   - A group has 2f+1 seats: one for one storage node, three for three or four, and five for five
//     or more. Two storage nodes have two seats, or three with a witness. A witness votes only in
//     that case, or in place of a missed storage node.
//   - A voter keeps its seat unless it leaves, is removed, or is missed while a replacement is
//     available.
//   - A live spare that has caught up replaces a voter in one change (joint consensus), so there are
//     never fewer voters than before, and never four.
//   - A leader transfers leadership before it loses its seat.
//   - The node that leads the most groups transfers one to a node that leads at least two fewer, so
//     leaderships converge to a stable, even spread.
//   - A volume's leadership moves to the node that makes most of its commits, and is then exempt from
//     that spread (Affinity).
//
// Place and Plan choose the voters of volumes, which have no other replicas. Next then steps towards that target.
//
// When the majority is lost, Rescue chooses the replica from which a group continues.
//
// Equal input yields an equal step, regardless of map order. Planning cannot fail: if nothing can be
// done, the step gives the reason.
package voters
