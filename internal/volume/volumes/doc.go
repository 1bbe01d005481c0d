// Package volumes manages volumes on a storage node. Service creates, configures, snapshots and deletes them.
// Layout, Space, Collector and LostChanges connect them to the block store.
//
// On failure: creation and deletion consist of idempotent steps, so repeating the request resumes it.
package volumes
