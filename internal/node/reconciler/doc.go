// Package reconciler runs a node's control loop. Each pass updates the node's certificate and recorded address, and takes
// one step towards the desired voters of the cluster state, if the node leads it. Volumes are
// looked at only when their group, their placement or the members change. On the leader of the cluster state the
// reconciler also admits members, and plans where volumes and blocks go. A server node also hands the volumes that it
// leads to their main writers, or else to nodes that lead fewer.
//
// Invariant: a volume's leader changes its replicas only after a linearizable read of the placement in the same term.
//
// On failure: a step that fails is retried later.
package reconciler
