// Package copies keeps whole files of session volumes on the local disk.
//
// # Terms
//
// A Copy is a plain local file, so that the kernel can serve it by passthrough. Its Record names the version
// that it holds and has a checksum for each chunk. A copy is cached if Find can return it, and unpublished
// if it holds changes that exist nowhere else.
//
// # Invariants
//
//   - A cached copy never changes. Find checks its content on first use, after any change to the local file,
//     and hourly. Cached copies therefore need no sync.
//   - Copies in use count against the limit, but are never evicted. The others go least recently used first.
//   - An unpublished copy is never removed.
//
// The package bypasses disk.FS, because the kernel needs real descriptors.
//
// # Lock order
//
// Store.mu is a leaf, except that Config.Limit and Config.Reserve run under it.
//
// # Failure
//
// A damaged copy is logged and removed. A copy that would fill the disk fails with class NoSpace.
package copies
