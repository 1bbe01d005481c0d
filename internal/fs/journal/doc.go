// Package journal holds what a node did to a volume and nobody has confirmed: it says
// what programs on the node see, and which operations make it true for all others.
//
// It is rules only: no I/O, clock, lock or goroutine. Package client has the locks, sends the
// operations, and decides when.
//
// # Words
//
// What was done to one file is pending: a cut, content, attributes. It lies over the
// committed content, whose extents say where the bytes are. A file's share of what is shipped
// together becomes operations of the volume. Small pieces of content travel inside these, in
// the log record; larger ones share blocks, which are stored first. To fold is to move content
// that has come to lie inside the metadata to a block. Each change is also an entry in memory
// that outlives the process.
//
// # Invariants
//
//   - The operations of a share, applied to the committed content, give what programs saw when
//     it was taken; so does what is pending, laid over it.
//   - Pending changes that could not be shipped, merged with later ones, are as if nobody had
//     tried.
//   - The entries of what is not committed, done again in order, give what was pending.
//   - Whatever is pending, each log record that is made of it can be proposed: Cost is never
//     less than what an operation takes there.
//
// # Failure
//
// What was shipped in vain is packed anew, or merged with what came later. Only an entry of
// names can fail to be read: another program has written it.
package journal
