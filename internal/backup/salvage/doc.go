// Package salvage exports volumes from the data directory of a stopped storage node, without changing it.
package salvage
