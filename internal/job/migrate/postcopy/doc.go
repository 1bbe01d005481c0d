// Package postcopy brings the memory of a job that has moved, while it runs at its new node.
//
// Words: the layout lays all memory that is still at the old node end to end, and cuts it into
// chunks; a space is the memory of one process at the new node, with its userfaultfd; a span is a
// piece of a space that is to hold a piece of the layout. The new node asks for each chunk once:
// at once for one that a process waits for, and for the others in their order.
//
// Invariants:
//   - A process never sees a page that has not come. The kernel would give it zeros when the
//     last descriptor of its userfaultfd is closed, so a second process keeps one (Keeper), and
//     whichever of the two outlives the other kills the job before it closes its own.
//   - A chunk is put into all spaces, and what a process does to its memory (fork, mremap,
//     munmap, madvise) is noted in its spans, one at a time. While a change is not noted the kernel
//     takes no page.
//
// What the kernel does not tell, and so is wrong if it happens while memory is still to come:
//   - A change of MADV_WIPEONFORK within moments after a fork: the mark is read just after the fork is reported.
//   - The order of two threads' changes at the same addresses. It is made out where an mremap goes
//     to the place of a span, and the next news of that place is of that span; else it is taken
//     to be the order in which they are heard.
//
// On failure: Fetcher.Wait says why, and the processes wait for their pages until they are killed.
package postcopy
