// Package userfs presents the shared file system of a client node to the one local account that has logged in.
//
// The storage nodes judge every request as the cluster user's. This layer makes the local machine reach the same
// verdicts, so that a program learns of a refusal from its own call and not after a flush.
//
//   - The account's UID and primary GID stand for the user's. All other IDs keep their numbers.
//   - The kernel checks the account, but knows only its local groups. Where those would give other rights than the
//     user's groups, a file's ACL is shown with an entry for the account. Such a file is never the user's own, so
//     the entry cannot be written back.
//   - The kernel does not check root, so this layer does, as the user.
//   - Other accounts are refused. The root directory is shown as closed to them, because the kernel answers from
//     its cache without asking.
//
// Nothing here protects the cluster. The package has no state and no locks.
package userfs
