// Package finalize raises the cluster's version, after which no node can return to the previous release.
//
// The state machine raises the version to the lowest that the server nodes have declared, and no declaration ever
// falls. This package decides when a node declares:
//
//  1. Finalize checks that every server node and witness supports the newest version, and records the intent.
//  2. Each server node and witness that sees the intent raises the format of its data directory, which the previous
//     release then refuses to open.
//  3. Each server node that has done so declares the new version, once every witness has done so too. Witnesses cannot
//     declare anything themselves.
//
// Invariant: the version rises only after the directories of all server nodes and witnesses refuse earlier releases.
// Each step is durable, and Run derives the next one from what is stored, so an interruption needs no recovery. Once the
// intent is recorded, package access admits no server node or witness of an earlier release.
//
// A cluster whose directories package migrations has converted takes step 3 too, and reaches clusterversion.Oldest.
package finalize
