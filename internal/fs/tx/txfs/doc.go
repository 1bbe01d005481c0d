// Package txfs is a transaction's private view of the shared file system.
//
// # Terms
//
//   - The base is the moment at which the transaction began. A volume's draft (meta.Draft) is its base with the
//     transaction's changes.
//   - The log holds the operations for the commit, except for writes, which are derived from the final draft.
//   - A run is a file's latest contiguous writes, still in memory. A pack is a block that collects short runs.
//   - A placeholder stands for the name of a new block in the draft, which cannot wait until that is stored.
//   - A doomed view fails all further calls and cannot commit.
//
// # Invariants
//
//   - Whatever a call reveals of the base is in the read set, even if the call fails. The exceptions are access
//     times, free space, and the times, size and link count of a directory that is not listed.
//   - If the read set is unchanged, the commit gives each file the names, content and attributes that it has in the
//     draft, apart from its ctime.
//   - The log never mentions an inode while that has no name.
//   - The journal has every change before the program learns that it has succeeded.
//
// # Lock order
//
// View.mu is the only lock. It is released while blocks are read or stored.
//
// # Failure
//
// A failed write, a failure of the Source and an exceeded limit doom the view, whether or not the program notices.
// Ordinary refusals, such as a missing name, do not.
package txfs
