// Package fusefs serves a vfs.Tree to the kernel as a FUSE file system.
//
// # Terms
//
//   - A Mount is one connection to the kernel through /dev/fuse.
//   - A request is a kernel message that expects a reply. A notification is an unsolicited message
//     to the kernel.
//   - A worker is a goroutine that decodes, executes and answers a request. The listener is the one
//     worker that reads the next request.
//   - A promise is a cache timeout: how long the kernel may use attributes or a name without
//     asking.
//   - The guard is a second process that holds what a successor needs if this process is killed.
//     Memory stores that state. Its inbox holds the requests that the kernel cannot deliver again.
//
// # Invariants
//
//   - There is one listener while the connection lives. If its request blocks or takes more than a
//     few milliseconds, another worker replaces it, so a handler may block indefinitely.
//   - FORGET, INTERRUPT, the release of a handle or lock, and page write-back never queue behind
//     other requests. They do not count against MaxRequests, nor do lock waits, which are
//     unbounded. The kernel's own queue is longer than readers can fill.
//   - The kernel never uses names, negative entries or attributes beyond their timeout. A delayed
//     reply (the process was stopped, or the machine slept) is followed by an invalidation.
//   - The kernel holds no dirty data except pages of shared mappings: its write-back cache is off,
//     and each write(2) is a Write. InvalidateInode followed by AwaitWriteBacks collects those pages
//     on every kernel.
//   - Node IDs are inode numbers or their aliases (vfs.Entry). Programs see ids.Inode.Shown.
//     Generations are zero.
//
// # Signals
//
// A signal to a blocked program causes an INTERRUPT. Lock waits end at once, as do all calls of a
// program that is being killed. A handled SIGINT, SIGTERM or SIGQUIT ends a call that has waited for
// Config.SignalDelay. Other handled signals add the patience, because programs do not expect stat or open to
// fail when a child exits or a timer fires. vfs.Request.Killable lifts both limits. Stopping or freezing a
// program fails no call.
//
// # Lock order
//
// All locks are leaves. No lock is held across a call to the Tree, a reply or a notification.
//
// # Failure
//
// If the process is killed, another may take over its mount (Config.Keep, Inherit) while programs
// wait. Otherwise the kernel closes the connection: blocked calls fail with ECONNABORTED and later
// ones with ENOTCONN. The kernel cannot do so while a thread of the process itself waits for the
// mount; the guard, if any (Config.Guard), then frees that thread. Abort closes the connection on
// request.
// Run returns an error after an external unmount. When the connection ends, open handles get no
// Release and lookups no Forget.
//
// The process must have umask 0, which the node sets at startup. It affects only the files that the
// Tree creates on local disks.
package fusefs
