// Package jobnet connects the network namespaces of jobs. docs/internals/job-networks.md shows the links and rules.
//
// A private network is a veth pair to the node, which masquerades it. A LAN network is a macvlan, with a veth pair for
// the job's own node. Its gate is a filter that passes frames only while this node may use the address.
//
// A member is the replica of an application. It has a private network in which the daemon stands in for its peers and
// its name server.
//
// Invariants:
//   - Every link has an end in the job's namespace, so the kernel removes it with the job.
//   - The node's ends have no addresses.
//   - The node forwards nothing for other machines that it did not forward before, even if its firewall is flushed.
//   - The gate of a job that can restart elsewhere closes with the job's lease, without the daemon.
//
// Lock order: Network.mu, Host.mu.
//
// Failures: all state is in the kernel, where the next daemon finds it. Only DNS and the traffic between
// members stop with the daemon.
package jobnet
