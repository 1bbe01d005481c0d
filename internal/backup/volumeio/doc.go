// Package volumeio copies one volume to or from a stream in the format of fs/archive. It runs in the process of a
// command, and uses the control API and the mount. The packages create and restore call it for each volume of a cluster.
//
// [Send] is unum volume send. It takes a snapshot and copies the daemon's archive of that snapshot. After a failure
// it deletes the snapshot again.
//
// [Receiver.Receive] is unum volume receive. For each archive in the stream, it does the following:
//
//  1. It creates the volume or checks that the volume is empty. For an incremental archive, it checks that the volume
//     still equals the archive's base.
//  2. It writes the files through the mount, and takes the archive's snapshot.
//  3. It has the daemon confirm that the snapshot holds no changes of other programs (check.go).
//
// After a failure, Receive deletes a volume that it has created, and rolls an incremental archive back to its base.
// It does neither if another program has written to the volume meanwhile, because that would discard those writes.
//
// [Receiver.Salvage] restores a damaged chain of a repository, which it reads by index instead of as a stream.
//
// [Receiver.RollBack] is unum volume restore. It takes a snapshot of the present state, and applies the archive that
// leads from there back to an earlier snapshot.
package volumeio
