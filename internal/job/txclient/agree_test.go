package txclient

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

func fed(in *input, most int64) []byte {
	r, w := io.Pipe()
	defer r.Close()
	go in.feed(w)
	b, _ := io.ReadAll(io.LimitReader(r, most))
	return b
}

func TestRunsGetTheSameInput(t *testing.T) {
	data := make([]byte, 10*inputPiece+7)
	rand.NewChaCha8([32]byte{}).Read(data)
	path := filepath.Join(t.TempDir(), "input")
	err := os.WriteFile(path, append([]byte("skipped"), data...), 0o600)
	file, _ := os.Open(path)
	pipe, w, _ := os.Pipe()
	if err != nil || file == nil || pipe == nil {
		t.Fatal(err)
	}
	defer file.Close()
	defer pipe.Close()
	file.Seek(int64(len("skipped")), io.SeekStart)
	go func() { w.Write(data); w.Close() }()
	for _, source := range []*os.File{file, pipe} {
		in := newInput(source)
		for range 2 { // attempts
			var wg sync.WaitGroup
			for _, most := range []int{0, 5, len(data) + 1, len(data) + 1} {
				wg.Go(func() {
					if got := fed(in, int64(most)); !bytes.Equal(got, data[:min(most, len(data))]) || in.err() != nil {
						t.Errorf("%s: got %d of %d bytes: %v", source.Name(), len(got), most, in.err())
					}
				})
			}
			wg.Wait()
		}
	}
}

func TestEndlessInputIsReadOnDemand(t *testing.T) {
	zero, err := os.Open("/dev/zero")
	if err != nil {
		t.Fatal(err)
	}
	defer zero.Close()
	if in := newInput(zero); len(fed(in, 10)) != 10 || in.size.Load() > 2*inputPiece {
		t.Errorf("%d bytes were saved", in.size.Load())
	}
}

// All runs would agree on truncated input.
func TestInputThatCannotBeSavedFails(t *testing.T) {
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "missing"))
	zero, err := os.Open("/dev/zero")
	if err != nil {
		t.Fatal(err)
	}
	defer zero.Close()
	if in := newInput(zero); len(fed(in, 10)) != 0 || in.err() == nil {
		t.Error("no error")
	}
}

// Each digit is a node's exit code, and "-" a node without a result.
func TestMajority(t *testing.T) {
	for votes, want := range map[string]string{"00": "01", "01": "", "0-": "", "100": "12", "0-0": "02", "0--": "", "012": "", "0011": "", "1011": "023", "-0-00": "134", "--": ""} {
		var runs []*run
		for i, c := range votes {
			if runs = append(runs, &run{Report: Report{Node: fmt.Sprint(i)}}); c != '-' {
				runs[i].vote = &vote{code: int(c - '0')}
			}
		}
		got := ""
		if group := largestGroup(runs); len(group) >= majority(len(runs)) {
			for _, r := range group {
				got += r.Node
			}
		}
		if got != want {
			t.Errorf("%s: the majority is %q, want %q", votes, got, want)
		}
	}
}

type deafStream struct{ api.Transactions_RunClient }

func (deafStream) Send(*api.TransactionRequest) error { return nil }

// lister returns a run that answers LIST in pages of three. A file is a path and a digest of one byte each.
func lister(files ...string) *run {
	r := &run{stream: deafStream{}, responses: make(chan *api.TransactionResponse, len(files)+1)}
	for page := range slices.Chunk(files, 3) {
		resp := &api.TransactionResponse{}
		for _, f := range page {
			resp.Changes = append(resp.Changes, &api.TransactionChange{Path: []byte(f[:1]), Digest: []byte(f[1:])})
		}
		r.responses <- resp
	}
	r.responses <- &api.TransactionResponse{}
	return r
}

func TestCompareFiles(t *testing.T) {
	var many []string
	for c := 'a'; c <= 'z'; c++ {
		many = append(many, string(c)+"1")
	}
	for _, c := range []struct {
		a, b []string
		want string
	}{
		{[]string{"a1", "b1", "d1", "e1", "g1"}, []string{"a1", "c1", "d2", "e1"}, "[b c d g] 0"},
		{nil, []string{"a1"}, "[a] 0"},
		{many, many[:1], "[b c d e f g h i j k l m n o p q r s t u] 5"},
	} {
		for _, runs := range [][2]*run{{lister(c.a...), lister(c.b...)}, {lister(c.b...), lister(c.a...)}} {
			runs[0].compareFiles(t.Context(), runs[1])
			if got := fmt.Sprint(runs[0].Differences, runs[0].Omitted); got != c.want || len(runs[0].responses)+len(runs[1].responses) > 0 {
				t.Errorf("%v and %v: %s, want %s", c.a, c.b, got, c.want)
			}
		}
	}
}
