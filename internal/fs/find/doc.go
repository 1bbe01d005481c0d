// Package find searches the metadata of one volume for files, by the tests of find(1).
//
// It builds on package walk, which checks permissions and lets another replica continue a search. A search does not enter
// other volumes, so that the caller can search each on a node that has a replica.
package find
