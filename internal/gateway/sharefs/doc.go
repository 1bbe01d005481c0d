// Package sharefs is the view of a directory tree that the network gateways and the console use. It checks a
// user's permissions as the kernel would, and confines the user to the tree. It reaches the files through package
// inproc, never through the mount. Each rule about files is here, once for all protocols.
//
// # Terms
//
//   - A Service belongs to a storage node, an FS to a share, and a View to one request of one user.
//   - An ID names an inode of a volume or of a snapshot. A handle is an ID with a signature of its share.
//   - A cookie is a position in a listing. It derives from a keyed hash of the entry's name.
//
// User and group IDs are the cluster's. IDs, handles and cookies are the same on all nodes.
//
// # Invariants
//
//   - A directory is used only while the chain of its parents reaches the share's root.
//   - Other inodes do not record their directories. Such a file is refused once this node finds that its only
//     name is outside the share. Callers therefore accept IDs from the network only as handles.
//   - A change is visible on all nodes when it returns, and durable after Sync or Upload.Commit.
//   - The only cache is the order of large directories, and each use first brings it up to date.
//
// # Lock order
//
// index.turn is held while a directory is read, but not while its entries are emitted. indexCache.mu is a leaf.
//
// # Failure
//
// Errors have the classes of package errs. A refusal is class Permission and wraps EACCES or EPERM, whichever the
// kernel returns. A change to a read-only share or a snapshot wraps EROFS. An ID whose inode or snapshot was removed,
// or which has left the share, is class Stale. When the node loses a session, its pending changes are lost: the
// Verifier changes, and Sync fails for the Views and OpenFiles that made them.
package sharefs
