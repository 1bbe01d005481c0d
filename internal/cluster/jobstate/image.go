package jobstate

import (
	"path"
	"strings"
)

// ImagePrefix begins the name of the directory of an image from a registry: sha256.HEX-PROCESSOR.
const ImagePrefix = "sha256."

// ImageDigest returns the digest of the image from a registry that a directory holds, or "" for any other directory.
func ImageDigest(dir string) string {
	rest, ok := strings.CutPrefix(path.Base(dir), ImagePrefix)
	if !ok {
		return ""
	}
	hex, _, _ := strings.Cut(rest, "-")
	return "sha256:" + hex
}

// Layered reports whether the root is an image from a registry, over which the job has a writable layer. r may be nil.
func (r *Root) Layered() bool { return r != nil && r.Fixed && ImageDigest(r.Dir) != "" }
