// Package session keeps a node's session with one volume, and sends requests to that volume's
// leader. Leases, locks and open files belong to the session.
//
// # Terms
//
// A session is valid while it has time left on this node's clock. One that was not renewed in time
// is in doubt until the leader confirms it. It is lost when the leader has ended it, or has given
// away files that have pending changes here. The epoch counts the sessions that have ended; leases
// of an earlier epoch are void. A client without anything in use rests, and has no session.
//
// A session renews itself until that succeeds. The node's Renewer then renews it together with all others that
// have the same leader, and hands it back at the first failure.
//
// # Invariants
//
//   - The session's time counts from when a request was sent, so it ends here before it ends at
//     the leader (P5).
//   - Ask returns only replies that arrived under the State that they were requested in.
//   - Apply executes operations at most once, and only in the session that the caller names.
//   - No session opens until Hooks.Lost has finished with the previous one.
//
// # Lock order
//
// Callers may hold an inode's lock. Hooks.Changed and the callbacks of Rest and While run under
// Session.mu, and must not call the Session or wait for an inode's lock. Renewer.mu is a leaf.
//
// # Failure
//
// The session's identity and its last sequence number are kept in a slot of memory that outlives
// the process. The next process resumes the session if the leader still has it.
package session
