// Package waits keeps a freeze from changing the outcome of a blocking system call.
//
// Stopping a thread interrupts its call. Left alone, some calls then fail with EINTR although no signal came, and
// others start again with their whole timeout. The kernel's record of the deadline survives neither a dump nor a restore.
//
// So, while CRIU holds the threads, this package edits their registers to repeat each call with unchanged arguments,
// and notes when the call is due. At that time a Keeper stops the thread again and gives it the result of a timeout.
// The program sees no injected code and no changed argument. A repeated call has a mark in the upper half of its
// number, which the kernel ignores. The mark tells it from a later call with the same arguments.
//
// Invariants:
//   - A wait never ends early: every deadline is an upper bound.
//   - A deadline is set once for each call, so repeated freezes do not postpone it.
//   - A signal with a handler still interrupts a call, also if it arrives during the freeze. On arm64 it must
//     arrive before Freeze.Dumped or Keeper.Restored.
//
// On failure: if the daemon restarts, its deadlines are lost, and each repeated call runs for its whole timeout.
package waits
