// Package monitor collects a node's status, health conditions and metrics. The rules for conditions are in
// package health and in the features' checks.
//
// Invariants: a server node is healthy only while the shared file system is mounted and has a session.
package monitor
