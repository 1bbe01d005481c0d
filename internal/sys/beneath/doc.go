// Package beneath changes files below a directory whose content, or whose owner, is not trusted: a restored backup, an
// image, a job's temporary files or a container's volume. The caller often is root.
//
// # Guarantee
//
// No write, change of attributes or removal reaches a file outside the directory by one of these means:
//
//   - A symbolic link. The kernel follows none, except in OpenPath with FollowLinks. There and in a Walker, a link is
//     resolved inside the starting directory.
//   - "..". A method that takes a name refuses ".." and slashes with EINVAL. A path cannot climb above its start.
//   - A hard link. Create fails if the name exists, and Link never gives a name to a symbolic link's target.
//   - A concurrent rename. A Handle keeps referring to the inode that was opened, so what the caller has checked is
//     what the caller changes.
//
// # Limits
//
// A file that already has a hard link in the directory is in the directory: Open, OpenRegular and a Name reach it. The
// kernel allows such a link only within one mount, and with fs.protected_hardlinks only to a user who owns the file or may
// write it. Where the owner can interfere, set attributes through the Handle from Create, or check an opened file's owner.
//
// An open directory that its owner moves elsewhere is still changed through its Handle. The owner can move it only to
// places where the owner may write.
//
// Mounts below the directory are entered, unless the caller passes SameMount or checks in Removal.Enter.
//
// # Failure
//
// Handle and Name return bare error numbers, to which the caller adds the path that its user knows. File and Walker
// return a *fs.PathError. Calls are repeated after EINTR and ESTALE, which the shared file system can return.
//
// The package needs /proc. The front end links it, so it must import nothing heavy.
package beneath
