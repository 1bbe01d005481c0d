package frontend

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// writes keeps each one.
type writes [][]byte

func (w *writes) Write(p []byte) (int, error) {
	*w = append(*w, bytes.Clone(p))
	return len(p), nil
}

// TestLines cuts lines anywhere. Each that a pipe would have kept whole is within one write that it keeps whole.
func TestLines(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var text []byte
		for range 100 {
			most := []int{10, atomicWrite, 2 * atomicWrite}[rng.IntN(3)]
			text = append(append(text, bytes.Repeat([]byte("x"), rng.IntN(most))...), '\n')
		}
		var got writes
		l := &lines{w: &got, pipe: true}
		for rest := text; len(rest) > 0; {
			p, write := rest[:min(len(rest), 1+rng.IntN(1<<rng.IntN(17)))], l.WritePart
			if rest = rest[len(p):]; len(rest) == 0 {
				write = l.Write
			}
			if n, err := write(p); n != len(p) || err != nil {
				t.Fatalf("seed %d: %d of %d, %v", seed, n, len(p), err)
			}
		}
		if !bytes.Equal(bytes.Join(got, nil), text) {
			t.Fatalf("seed %d: other bytes", seed)
		}
		at, end := 0, 0
		var in []byte // the write in which a line begins
		for line := range bytes.Lines(text) {
			for ; end <= at; got = got[1:] {
				in, end = got[0], end+len(got[0])
			}
			if at += len(line); len(line) <= atomicWrite && (at > end || len(in) > atomicWrite) {
				t.Fatalf("seed %d: a line of %d bytes is in a write of %d, and %d are not", seed, len(line), len(in), max(at-end, 0))
			}
		}
	}
}
