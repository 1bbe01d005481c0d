// Package reconciler runs a node's control loop. Each pass updates the node's replicas, certificate and recorded
// address, and takes one step towards the desired voters of each group that the node leads. On the leader of the
// cluster state it also admits members and plans block placement.
//
// On failure: a step that fails is retried in a later pass.
package reconciler
