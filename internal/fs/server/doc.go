// Package server implements the leader's side of cache coherence for a volume.
//
// # Terms
//
// Each node runs a client (package client) that holds one session with the volume's Raft group.
// Leases belong to sessions, and a recall (a callback, in AFS) asks for one back. A claim is the
// leader's own hold on inodes during a mutation. A session's reach bounds the inodes on which it
// can hold leases. A session is detached while the leader knows only its reach: it has expired and
// is away, or it belongs to the former leader's node and has not reported its leases yet.
//
// # Parts
//
// Servers has one Server for each volume. A Server decodes requests, and has a leadership while
// its node leads the volume and there is work (activation.go). The leadership assembles the parts
// below, takes over from the previous leader (takeover.go) and runs the periodic work. The parts
// share a tenure: the term, the context, the goroutines and one mutex.
//
//	sessionTable      sessions.go           the open sessions, and which detached ones block a request
//	                  reservation.go        what is reserved for a silent session
//	holdQueue         tx_hold.go            the inodes that prepared transactions hold
//	dirHistory        name_history.go       who has changed which names lately
//	writeGate         write_gate.go         delays the changes of files while their inline data is moved
//	upkeep            upkeep.go             background work: index, snapshots, inline data, compaction
//	fencer            fence.go              the fences of replaced jobs
//	proposer          propose.go            the only way into the log
//	leaseManager      leases.go, recall.go  the lease table, claims, waiting requests and recalls
//	ownReach          reach.go              the logged reach of this node's own session
//	granter           grant.go              whether a request gets a lease
//	clientGuard       untrusted_leases.go   checks of client nodes outside their own requests
//	openFiles         open_files.go         the order of opens, creations and removals
//	watchHub          watch*.go             file events, from writers to watchers
//	lockDomains       lock_domain.go        the servers of NFS clients' locks
//	lockManager       lock.go               file locks, their delegation, and deadlocks
//	sessionLifecycle  session_lifecycle.go  opens, renews, flushes and ends sessions
//	leaseReports      lease_reports.go      asks a session which leases it holds
//	sessionExpiry     session_expiry.go     detaches silent sessions, takes their leases, resumes them
//	mutator           apply.go              claims and commits clients' changes
//	transactions      tx.go                 the steps of transactions
//
// A part calls only the methods of parts above it in this list, and newLeadership shows which.
// Five functions lead the other way: proposer.propose, sessionExpiry.takeFromAway, Server.compactionDue,
// Server.clientNode, and leadership.asClient, which gives clientGuard a user's view of the volume.
// The session and detachedSession records are shared: several parts set their flags, under tenure.mu.
//
// # Invariants
//
//   - Nothing is granted or proposed until every session in the log has either reported all its
//     leases (takeover) or certainly expired on its holder's clock. For detached sessions this
//     applies only within their reach.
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
// Client nodes are not trusted, and reach these methods only through the checks in untrusted*.go.
//
// # Lock order
//
// One mutex, tenure.mu, guards the state of sessionTable, leaseManager, ownReach, dirHistory,
// openFiles and lockManager, and upkeep.collected. Some request handlers take it too, to read
// several parts at once. It must cover them together, because single steps span several: a
// grant checks the detached sessions and enters the table, an expiry detaches a session and drops
// its leases, and a mutation ends its claim, records its changes and grants new leases. It is never
// held across an RPC, a proposal or a read of the state, and never together with Server.mu.
//
// Locks are taken in this order:
//
//  1. hold.preparing, detachedSession.logTurn or inlineQueue.turn
//  2. ownReach.turn
//  3. tenure.mu
//  4. watchHub.eventMu, holdQueue.mu, upkeep.choreMu, lockDomains.domainMu, clientNode.mu, writeGate.gateMu or inlineQueue.mu
//
// Those before tenure.mu are held across proposals. A part that embeds the tenure gives its own
// mutex another name than mu, which would hide the shared one.
//
// # Failure
//
// A session whose client ignores a recall for recallPatience is no longer renewed. A session that
// is not renewed within Term is marked away. Once its reservation has ended, other sessions take the leases
// that they need. It resumes when its client returns. A deposed leader discards all its state, and clients reconnect
// to the next one.
package server
