// Package inodestate decides what a node may do with one inode: the client's half of the lease
// rules, whose other half is the leader's table in package lease.
//
// It is rules only. Events come in as calls, and what is to be done comes out as a verdict or a
// step. It does no I/O, reads no clock and takes no lock: package client does, and wakes those
// who wait after each event. testdata tells the hard cases as stories.
//
// # Words
//
// A lease is of an epoch, the number of sessions that the node had lost before, and has the
// number of its grant. It is blank if an earlier process got it: then nothing is known under it.
// A request for content is admitted, and uses the lease until its reply has reached the kernel.
// To revoke is to give a lease up, step by step; meanwhile the gate keeps new requests for
// content out. To purge is to empty the kernel's caches when the session is lost.
//
// The kernel locks a page while it waits for a read or write of it, and to empty that page
// waits for the lock. Much of what follows is there so that these two never wait for each other.
//
// # Invariants
//
//   - Nothing is admitted without a lease of the present epoch, in a session that is sure; but
//     a page that comes back from a mapping is taken in a session that is in doubt too.
//   - While the inode is open for writing only a write lease will do: a mapping changes pages
//     without a word.
//   - A lease is given up only when the kernel has no pages, no request uses it and nothing is
//     unshipped.
//   - A grant that was recalled on its way is never taken.
//   - The page with the file's end is not read while the file grows.
//
// # Failure
//
// A revocation that fails is ended, and the lease stays. Requests for content fail from the
// loss of the session until the purge is over.
package inodestate
