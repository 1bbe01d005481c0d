// Package blockrange reads and verifies parts of blocks.
//
// A block's name is a hash of all its bytes, so it cannot verify a part. A Table therefore has a checksum for each
// page of the block. Every checksum also covers the block's name and the position of the bytes, so that bytes which
// are intact but belong elsewhere do not match.
//
// A reader of a file asks Streams whether it reads in sequence, and passes that on in each Range. The source of the
// blocks then decides whether to read the range alone, or to fetch and cache its whole block.
//
// All locks are leaves.
package blockrange
