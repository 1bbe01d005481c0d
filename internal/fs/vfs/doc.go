// Package vfs defines Tree, the one interface to the file system. It depends on no protocol.
//
// # Terms
//
//   - A front end serves a Tree to clients: package fusefs to the kernel, package inproc to the
//     daemon itself, and a gateway to the network. It authenticates callers and checks permissions.
//   - A Tree is implemented by fs/client (volumes), fs/snapshot, fs/hostfs, fs/tx/txfs and gateway/procfs. A layer is a
//     Tree that wraps others, such as fs/sockets, fs/idmapfs, fs/sessionfs, fs/router and fs/rollback on a server node,
//     and fs/userfs and fs/offline on a client node.
//   - A Request carries the caller and the front end's state for one message. The context of a call
//     carries cancellation, and values such as Abortable and OriginKey that change how the call waits.
//   - A promise is a time until which a front end may cache attributes or a name.
//
// # Invariants
//
//   - A front end calls Forget for each lookup, Release or ReleaseDir for each handle, and Replied
//     for each call that requires it.
//   - A layer passes on the Request that it received, with IDs translated if need be, only for the
//     work that the caller asked for. For other work it passes the zero Request.
//   - Promises are revoked only at the node's mount. Any other front end must ignore them, set
//     Request.InProcess, and invalidate the mount's cache after a change, as package inproc does.
package vfs
