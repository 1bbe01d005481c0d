// Package members tracks the other nodes: whether they are alive (Tracker), where they are (Addresses), and
// whether they still need this node while it stops (Shutdown).
//
// Liveness and addresses are this node's opinions, and may be out of date. Membership itself is in the catalog.
package members
