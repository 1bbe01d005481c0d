// Package journal holds a node's uncommitted changes to a volume, and derives from them what local
// programs see and which operations commit them.
//
// It is pure logic, without I/O, clocks, locks or goroutines. Package client does the locking and
// decides when to send the operations.
//
// # Terms
//
// A Journal lists a volume's changes. A name change is the meta.Op that will commit it; changes of
// extended attributes, of directory attributes and of locks count as name changes. A file's Pending
// changes (truncation, content, attributes) are in its Inode, and overlay its committed extents.
// An ExtentMap holds those for the ranges of a file that the node has loaded or written.
//
// A cut moves all changes into a Batch, which is then committed, requeued or withdrawn. A share (File)
// is one file's part of a batch, and becomes operations on the volume. Small pieces of content
// travel inline in the log record; larger ones share blocks, which are stored first. A fold moves
// inline data to a block. Each change is also written as an entry to memory that survives the
// process.
//
// # Invariants
//
//   - Applying a share's operations to the committed content gives what programs saw when the share
//     was taken. So does overlaying the pending changes.
//   - Merging the changes of a failed flush with later ones gives the same result as never having
//     flushed.
//   - Replaying the entries of uncommitted changes in order restores the pending state.
//   - Every log record built from pending changes is small enough to propose: Cost never
//     underestimates an operation.
//
// # Failure
//
// After a failed flush, the changes are packed again or merged with later ones. Only an entry for a
// directory change can fail to decode, which means that another program wrote it.
package journal
