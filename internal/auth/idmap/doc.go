// Package idmap holds the rules by which a user, and a group, is a name: which number
// stands for whom in the tree, and how each node's own numbers are translated.
//
// # Words
//
// An account is a name with its local number on one node. A tree number is what files, jobs
// and the record store. A claim says whose a tree number is; the Table has all claims. A person
// may have several: her own number, which new files get, and those that she has on other
// nodes. A stand-in is the local number of a person who has no account on a node where her own
// number is somebody else's. A Map is the translation for one node.
//
// # Invariants
//
//   - A claim keeps its place and its number for ever. Its name changes only by Give, and when an
//     older member tells its accounts for the first time.
//   - Every name that a node has told has exactly one own number.
//   - No Map makes one person of two, in either direction.
//   - Numbers that nobody has a name for, 0 and 65534 mean the same everywhere.
//   - Where all nodes agree, every Map is empty.
//
// There is no I/O, no clock and no goroutine here. A Map is never changed once it is made.
package idmap
