// Package inodestate decides what a node may do with one inode. It is the client's half of the
// lease protocol; package lease is the leader's half.
//
// It is pure logic: each event is a call that returns a verdict or a step. It does no I/O, reads no
// clock and takes no lock. Package client does those, and wakes waiters after each event. The story
// files in testdata cover the hard cases.
//
// # Terms
//
//   - A lease has a grant number and an epoch, the number of sessions that the node had lost
//     before. It is blank if an earlier process acquired it, so that nothing is cached under it.
//   - An admitted content request uses the lease until its reply reaches the kernel.
//   - Revocation releases a lease in steps, while the gate blocks new content requests.
//   - A purge invalidates the kernel's caches after the session is lost.
//
// The kernel locks a page while it waits for a read or write of it, and invalidating the page waits
// for that lock. Many of the rules exist to prevent a deadlock between the two.
//
// # Invariants
//
//   - A request is admitted only under a lease of the current epoch and a session known to be
//     valid. Write-back of a mapped page is also accepted while the session is in doubt.
//   - An inode that is open for writing needs a write lease, because a mapping changes pages
//     without notice.
//   - A lease is released only when the kernel has no pages, no request uses it and everything is
//     flushed.
//   - A grant that was recalled in transit is never accepted.
//   - A file's last page is not read while the file grows.
//
// # Failure
//
// A failed revocation is abandoned and the lease is kept. Content requests fail from the loss of
// the session until the purge completes.
package inodestate
