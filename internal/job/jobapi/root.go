package jobapi

import (
	"cmp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// Roots that have a name.
const (
	RootHere = "here" // the files of the machine where the command runs
	RootHome = "home" // those of the machine where it was typed
)

// VerbImages is the verb that answers with the directory in the tree where the caller's images are kept.
const VerbImages = "images"

// Own are the directories of / that are those of the machine where a command runs, whatever its root is.
var Own = []string{"dev", "proc", "run", "sys", "tmp", "unum"}

// IsOwn reports whether a clean, absolute path lies in one of Own.
func IsOwn(path string) bool {
	top, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return slices.Contains(Own, top)
}

// Software are the directories with programs and their settings, which every job reads and other nodes have too.
var Software = []string{"/bin", "/boot", "/etc", "/lib", "/lib32", "/lib64", "/nix", "/opt", "/sbin", "/snap", "/usr", "/var/cache", "/var/lib"}

// Below reports whether a clean, absolute path is one of dirs, or lies in one.
func Below(path string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") })
}

// Likeness describes what a command needs as it is where it was typed: see package deps.
type Likeness struct {
	Files []Stamp `cbor:"1,keyasint"`
	Dir   string  `cbor:"2,keyasint,omitempty"` // tells its working directory from all others; "": any of that name does
	Home  string  `cbor:"3,keyasint,omitempty"` // the same of HOME, if the command names that
}

// Stamp is a file of a Likeness.
type Stamp struct {
	Path string `cbor:"1,keyasint"`
	Size int64  `cbor:"2,keyasint"`
	Time int64  `cbor:"3,keyasint"` // of its last change, in Unix seconds
}

// MaxStamps bounds the files of a Likeness.
const MaxStamps = 512

// LabelProcessor is a label that nobody need set: each node tells its processor with its load.
const LabelProcessor = jobstate.LabelProcessor

// ProcessorOf returns the processor that labels ask for; "" if none.
func ProcessorOf(labels []Label) (asked string) {
	for _, l := range labels {
		asked = cmp.Or(l.Processor(), asked)
	}
	return asked
}
