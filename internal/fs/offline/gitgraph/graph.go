// Package gitgraph finds out whether one Git commit descends from another. It reads loose objects and packs through
// its caller. Its work is bounded, and whatever it cannot read counts as unrelated.
package gitgraph

import (
	"bytes"
	"compress/zlib"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"math"
	"strings"
)

const (
	// maxCommits is how many commits one question visits.
	maxCommits = 1000
	// maxObject is the size of the largest commit or delta, in bytes.
	maxObject = 64 << 10
	// maxReads is how many objects a Graph decodes or looks up in a pack. Its caller holds a lock meanwhile.
	maxReads = 10_000
)

// Graph is the history of one repository.
type Graph struct {
	// Open returns a file by its path in the repository, or nil.
	Open func(path string) io.ReaderAt
	// Packs has the paths of the packs, without their extensions.
	Packs []string

	reads int
}

// Descends reports whether a commit certainly has an ancestor. It does not look beyond the commit stop.
func (g *Graph) Descends(commit, ancestor, stop string) bool {
	seen := map[string]bool{stop: true}
	for next := []string{commit}; len(next) > 0 && len(seen) < maxCommits; next = next[1:] {
		header, _, _ := strings.Cut(string(g.commit(next[0])), "\n\n")
		for line := range strings.SplitSeq(header, "\n") {
			if parent, ok := strings.CutPrefix(line, "parent "); ok && parent == ancestor {
				return true
			} else if ok && !seen[parent] {
				next, seen[parent] = append(next, parent), true
			}
		}
	}
	return false
}

// spend reports whether another read is allowed.
func (g *Graph) spend() bool {
	g.reads++
	return g.reads <= maxReads
}

// commit returns the text of a commit, or nil.
func (g *Graph) commit(name string) []byte {
	id, err := hex.DecodeString(name)
	if err != nil || len(id) != sha1.Size && len(id) != sha256.Size || !g.spend() {
		return nil
	}
	if f := g.Open("objects/" + name[:2] + "/" + name[2:]); f != nil {
		if header, text, _ := bytes.Cut(inflate(from(f, 0)), []byte{0}); bytes.HasPrefix(header, []byte("commit ")) {
			return text
		}
	}
	for _, stem := range g.Packs {
		if p := (pack{g, g.Open(stem + ".idx"), g.Open(stem + ".pack"), len(id)}); p.index != nil && p.data != nil {
			if text := p.commit(p.find(id), maxChain); text != nil {
				return text
			}
		}
	}
	return nil
}

func from(f io.ReaderAt, off int64) io.Reader { return io.NewSectionReader(f, off, math.MaxInt64-off) }

func inflate(r io.Reader) []byte {
	z, err := zlib.NewReader(r)
	if err != nil {
		return nil
	}
	b, err := io.ReadAll(io.LimitReader(z, maxObject+1))
	if err != nil || len(b) > maxObject {
		return nil
	}
	return b
}
