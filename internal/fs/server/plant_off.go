//go:build !plant

package server

// forgetful is a fault that is planted in builds with the tag plant, and in no
// other: a recall is left out (see plant_on.go).
const forgetful = false
