// Package find searches the metadata of one volume for files, by the tests of find(1).
//
// A search sees its volume as of one moment. It does not enter other volumes, but reports where they are mounted,
// so that the caller can search each on a node that has a replica.
//
// # Invariants
//
// Callers learn nothing that they could not list themselves: directory permissions are checked as the kernel
// checks them.
//
// # Failure
//
// An unreadable directory is reported with the reason, and the search continues. It ends when its context does.
package find
