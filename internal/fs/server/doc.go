// Package server implements the leader's side of cache coherence for a volume.
//
// # Terms
//
// Each node runs a client (package client) that holds one session with the volume's Raft group.
// Leases belong to sessions, and a recall (a callback, in AFS) asks for one back. A claim is the
// leader's own hold on inodes during a mutation. A session's reach bounds the inodes on which it
// can hold leases.
//
// # Invariants
//
//   - Nothing is granted or proposed until every session in the log has either reported all its
//     leases (takeover) or certainly expired on its holder's clock. For unresponsive sessions
//     (session_expiry.go) this applies only within their reach.
//   - The leader grants its own node's client no lease outside the reach that the log records for
//     that session, and tells it nothing else that is unconfirmed.
//   - A lease counts as released only once a quorum has confirmed the leader afterwards, because
//     the holder may have reported it to the next leader.
//   - A mutation is proposed only while no session holds a lease on an inode that it changes,
//     except the write lease under which it was made. No lease is granted until it is applied.
//   - A quorum confirms each renewal after it arrives (Confirm). A session renewed by a deposed
//     leader therefore ends at most Term after an instant that the successor knows (Replica.Sole).
//   - A leadership serves only after the short leases of all earlier peeks have expired (peek.go).
//   - Reads never queue behind a mutation that waits for recalls. They are answered from the
//     applied state, without a lease. The exception is a prepared transaction (tx_hold.go), whose
//     coordinator therefore waits only briefly for recalls.
//
// Reads need no quorum round: a reply is used only within a session, and a new leader changes
// nothing that a session may have been told while that session can still be alive.
//
// A leader without sessions or work has no leadership until the next request (activation.go).
//
// Client nodes are not trusted, and reach these methods only through the checks in untrusted*.go.
//
// # Lock order
//
// leadership.mu guards the lease table, the waiters and the sessions. It is never held across an
// RPC, a proposal or a read of the state. Server.mu and leadership.mu are never held together.
//
// # Failure
//
// A session whose client ignores a recall for recallPatience is no longer renewed. A session that
// is not renewed within Term is marked away: other sessions take the leases that they need, and it
// resumes when its client returns. A deposed leader discards all its state, and clients reconnect
// to the next one.
package server
