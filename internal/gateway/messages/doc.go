// Package messages serves groups and ports, which are log files in the shared file system. Package msglog has
// their format and rules, and the public package message is the client.
//
// # Terms
//
//   - A channel is a group or a port.
//   - A channel's orderer batches its requests, appends their records and answers its readers. It runs on the
//     leader of the file's volume, from a request until the channel is idle. Other nodes forward to it.
//   - A token is a handle, a right or a cursor, signed with the cluster's key and bound to the file's inode.
//
// # Invariants
//
//   - No response depends on a record that is not durable.
//   - Correctness does not depend on there being one orderer. Each batch locks the file and compares its header
//     before it writes, and the file system refuses the write of a node that has lost the lock meanwhile.
//   - Between batches an orderer holds no lock and no open file. Reading needs no write.
//   - Only the inode of a token is accessed, and only if it is a log. Its bytes never name another file.
//
// # Lock order
//
// Service.mu is a leaf. An orderer's state belongs to its goroutine.
//
// # Failure
//
// After the classes NotLeader and LockHeld a request has had no effect, and after Unavailable, Timeout and
// Interrupted that is unknown; the client repeats it in both cases. Other classes are final refusals.
package messages
