// Package postcopy transfers the memory of a migrated job while the job already runs on its new node.
//
// The layout concatenates all memory that is still on the old node and divides it into chunks. A space
// is the memory of one process on the new node, with its userfaultfd. A span maps part of a space to
// part of the layout. The new node requests each chunk once: immediately if a process waits for it,
// otherwise in order.
//
// Invariants:
//   - A process never sees a page that has not arrived. The kernel would supply zeros once the last
//     descriptor of its userfaultfd is closed, so a second process holds one (Keeper). Whichever
//     holder outlives the other kills the job before closing its descriptor.
//   - Copying a chunk into all spaces and recording a memory event (fork, mremap, munmap, madvise)
//     in the spans happen one at a time. The kernel accepts no page while an event is unrecorded.
//
// The kernel does not report the following, so they can go wrong while the transfer is incomplete:
//   - A change of MADV_WIPEONFORK right after a fork. The flag is read just after the fork is reported.
//   - The order of two threads' changes to the same addresses. It is inferred when an mremap targets
//     the address of a span and the next event for that address concerns that span. Otherwise the
//     order of the events is assumed.
//
// Failures: Fetcher.Wait returns the cause, and the processes wait for their pages until they are killed.
package postcopy
