// Package catalog caches the part of the cluster state that a node consults all the time: members, volumes,
// block placement and scheduling settings. A storage node fills it from its replica. Witnesses and clients fetch
// it from storage nodes; see members.Tracker.
//
// Invariants: lookups take no lock and do no I/O. The revision never decreases, except after ResetRevision.
package catalog
