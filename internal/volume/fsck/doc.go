// Package fsck implements unum fsck. The coordinating node has each node with a replica of a volume check it
// against the invariants of package meta, and then asks for the copies of all blocks.
//
// The volume stays in use, so a copy counts as missing only after repeated checks. Nodes that do not answer are
// reported as unchecked.
package fsck
