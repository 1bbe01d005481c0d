// Package disk provides file access for everything that must be durable: the Raft databases, the
// block store, a node's identity and node.json.
//
// FS is the storage engine's file system interface, so one object serves both the engine and Unum.
// A change is an operation that can alter what survives a power failure: write, truncate, allocate,
// sync, create, link, rename, remove or mkdir. A file's contents are durable once the file is
// synced, and its name once its directory is synced.
//
// Implementations:
//   - Real uses the operating system. Files are private to their owner regardless of the umask, and
//     a lock names the process that holds it.
//   - Mem uses memory. Crash copies it as a power failure would leave it, with none of the unsynced
//     data or a part chosen by a seed.
//   - Failing wraps another FS and fails or reports chosen operations.
//   - FailStop wraps the FS of a database, and keeps its files after a fatal error.
//
// Invariants: the results of Mem and Crash depend only on the operations and the seed. Names in one
// directory survive in order of creation; other unsynced changes are unordered.
//
// Lock order: Failing's mutex is never held during an operation. Mem has one mutex. Replace holds its own mutex
// during its operations.
package disk
