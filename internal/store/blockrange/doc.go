// Package blockrange reads and verifies parts of blocks.
//
// A block's name is a hash of all its bytes, so it cannot verify a part. A Table therefore has a checksum for each
// page of the block. Every checksum also covers the block's name and the position of the bytes, so that bytes which
// are intact but belong elsewhere do not match.
//
// All locks are leaves.
package blockrange
