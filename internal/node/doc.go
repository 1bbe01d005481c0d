// Package node assembles the daemon. It creates a node (Found, Join), builds its parts (Open), starts them in
// order and stops them in reverse (Run). The parts are in other packages. Each owns its state and receives only
// the dependencies that its configuration lists.
//
// The parts are grouped by layer, one file for each: memberParts on every node; storeParts, fileParts, mountParts and
// jobParts on a server node; clientParts on a client node. A group sees only the groups below it, and calls upwards
// only through its hooks. Everything else is a feature, and is listed in features.go.
//
// On failure: the first part that fails stops the others, and Run returns its error.
package node
