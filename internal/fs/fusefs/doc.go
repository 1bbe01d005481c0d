// Package fusefs shows a Tree to the kernel as a mounted file system.
//
// # Words
//
// A Mount is one connection to the kernel through /dev/fuse. A request is a
// message of the kernel that wants a reply; a notification is a message to the
// kernel that nobody asked for. A worker is a goroutine that has a request
// decoded and carried out, and writes the reply; the listener is the one worker
// that reads the next. A promise is the time for which the kernel may use attributes,
// or a name, without asking. The guard is a second process that holds what the next one needs
// if this one is killed; Memory is where that is.
//
// # Invariants
//
//   - There is one listener as long as the connection lives. If its request waits, or
//     takes more than a few milliseconds, another worker takes its place. A handler
//     may therefore block as long as it likes.
//   - FORGET, INTERRUPT, the end of a handle or lock, and pages written back
//     never wait behind other requests: they do not count against MaxRequests,
//     nor do waits for locks, which may last for ever; and the kernel's own line
//     is longer than that of any readers.
//   - The kernel never uses names or attributes beyond the promise, nor that there
//     is no such name. A reply that took long to get out
//     (the process was stopped, the machine slept) is followed by an
//     invalidation of what it said.
//   - The kernel holds no dirty data but pages of shared mappings: its
//     write-back cache is off, write(2) is a Write.
//   - Node ids are inode numbers, which programs see as ids.Inode.Shown, and
//     generations are zero.
//
// # Signals
//
// A signal to a waiting program sends INTERRUPT. Waits for locks end at once,
// and so does everything if the program is being killed. Other calls are given
// Config.Patience to finish first: programs are not prepared for stat or open
// to fail because a child ended or a timer ran off.
//
// # Locks
//
// Mount.mu is a leaf. No lock is held over a call of the Tree, over a reply or
// over a notification.
//
// # Failure
//
// If the process is killed, another may take its mount over (Config.Keep, Inherit):
// programs have waited then. Else the kernel ends the connection: calls of programs
// that wait for an answer end with ECONNABORTED, later ones with ENOTCONN. It cannot
// if a thread of the process waits for the mount itself; then the guard does it,
// if there is one (Config.Guard). Abort does it on purpose. If someone else
// unmounts, Run returns an error. Handles still open when the connection ends
// get no Release, and lookups no Forget.
//
// The process must have a umask of 0, which the node sets for the whole process
// when it starts: it concerns nothing here but what the Tree creates on local
// disks.
package fusefs
