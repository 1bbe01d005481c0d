// Package restore restores a backup that package create has taken. [Run] is unum backup restore, and runs in that
// command's process, as root. An interrupted restore is continued by repeating it.
//
// A whole cluster (cluster.go) is restored in this order:
//
//  1. The daemon checks that it would accept the definitions, and the repository verifies the backup. Nothing has
//     changed so far, so the user can still choose another backup.
//  2. The daemon restores users and settings (backup/definitions).
//  3. Each volume receives its chain of archives, parents first.
//  4. The daemon restores the definitions that need the files, such as shares and services.
//  5. The snapshots that recorded the progress of step 3 are deleted.
//
// One volume (volume.go) takes only steps 3 and 5. A volumeio.Receiver writes the archives, and undoes one that fails.
// Each archive leaves a snapshot, from which a repeated restore learns where to continue.
//
// One file or directory (path.go) is extracted by fs/archive, which needs no cluster.
//
// A volume whose chain is damaged is emptied again, and gets the files that are intact (damage.go). [Lister] shows what
// a backup has (list.go).
//
// In each case Run then names the requested files that the backup lacks (omitted.go).
package restore
