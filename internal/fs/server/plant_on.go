//go:build plant

package server

// forgetful has the leader take a lease for reading for given back without asking
// its holder, who goes on reading from its caches. The judge of files must find it:
// TestLinearCheckSeesAMissingRecall in test.
const forgetful = true
