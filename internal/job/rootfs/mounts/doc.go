// Package mounts gives a job that runs an image its volumes, paths and file systems in memory.
//
// A volume is the directory STORE/NAME, where the store is its owner's private directory in the shared file system.
// The owner is the job's user, or that of its service.
//
// Invariants:
//   - A source is opened with the owner's rights at every start, and that descriptor is mounted. The kernel follows
//     no symbolic link on the way.
//   - A source gets its name by one rename that replaces nothing, after it is completely filled.
//   - A volume that exists but is empty may be in use, so it is filled in place, at most once. One rename commits its
//     content, and every start moves all of that into the volume before it proceeds.
//   - A work directory is renamed before it is removed, so its creator cannot publish what is left of it.
//
// Failures: a start that is interrupted leaves a work directory, which the start that completes the source removes.
package mounts
