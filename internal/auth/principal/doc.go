// Package principal identifies the caller of a request and authenticates users of untrusted nodes.
//
// # Terms
//
// A principal is the caller: a user acting through a node, or a node itself (a system principal,
// proven by the node's certificate). Storage nodes are trusted to state the UIDs of their local
// users; other nodes never are. A credential is a short-lived statement, signed by the cluster, that
// a user may act from one node. A proof is an encoded credential.
//
// # Invariants
//
//   - The serving node authenticates a principal with Believe before it appears in a command to the
//     cluster state. The cluster state decides what the principal may do.
//   - A credential is valid for one cluster, one node and one period. It is signed in its own
//     domain, so no other signature of the certificate authority can pass for one.
//   - A credential has exactly one encoding; any other is malformed.
//   - A proof never appears in a log: its string form reveals no secret.
//
// The package has no clock, I/O or locks, and the caller supplies randomness.
//
// # Failure
//
// A rejected proof is an error of class Unauthorized with a Reason. Creating a credential from
// invalid fields is an error of class Invalid.
package principal
