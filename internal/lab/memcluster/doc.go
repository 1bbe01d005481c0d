// Package memcluster runs a whole cluster in one process, under the simulated time of testing/synctest.
//
// Each Machine runs a node.Headless, with the real RPC, Raft, gossip, block store, file server and file system client, on
// a disk.Mem and an in-memory Network. A Mount stands in for the kernel: it turns paths into requests, caches nothing,
// and resends the requests that a killed daemon has left.
//
// # Invariants
//
//   - Time advances only while all goroutines wait, so a slow machine expires no timer.
//   - A goroutine that waits for a sync.Mutex stops the time. Code that holds a mutex during a timer or a call to another
//     node therefore hangs the test, which then prints all stacks.
//   - One goroutine injects all faults, because a fault first waits until the others have come to rest.
//
// # Failure
//
// Goroutines cannot be killed. A daemon that dies therefore loses its connections, and its successor gets copies of its disk
// and of the memory that outlives it. The old daemon then stops, unseen.
package memcluster
