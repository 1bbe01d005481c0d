package localcopy

import (
	"bytes"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/fs/offline/gitgraph"
)

// history reads the objects that are cached, or that the merge has fetched.
func (g *gitRebase) history() *gitgraph.Graph {
	const packs = "objects/pack"
	fetched := map[string][]byte{}
	for e, data := range g.fetched {
		fetched[e.path] = data
	}
	graph := &gitgraph.Graph{Open: func(p string) io.ReaderAt {
		if data, ok := fetched[p]; ok {
			return bytes.NewReader(data)
		} else if n := g.tree.at(g.link(p, false)); n != nil && n.Cur.Data != nil {
			return contentReader{g.chunks, n.Cur.Data}
		}
		return nil
	}}
	paths := slices.Sorted(maps.Keys(fetched))
	if d := g.tree.at(g.link(packs, false)); d != nil {
		for _, name := range slices.Sorted(maps.Keys(d.entries)) {
			paths = append(paths, packs+"/"+name)
		}
	}
	for _, p := range paths {
		if stem, ok := strings.CutSuffix(p, ".idx"); ok && strings.HasPrefix(p, packs) {
			graph.Packs = append(graph.Packs, stem)
		}
	}
	return graph
}

type contentReader struct {
	chunks *chunkStore
	data   *content
}

func (r contentReader) ReadAt(p []byte, off int64) (int, error) {
	n, err := r.chunks.read(r.data, nil, p, uint64(off))
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}
